import java.time.Duration;
import java.util.Set;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisTemplate;
import org.springframework.data.redis.serializer.RedisSerializer;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisSessionRepository;

/** Spring Session's default repository, on Lettuce. */
public class SpringSession {
    public static void main(String[] arguments) {
        var factory = new LettuceConnectionFactory(LettuceConnectionFactory.createRedisConfiguration(arguments[0]));
        factory.start();
        try {
            var redis = new RedisTemplate<String, Object>();
            redis.setConnectionFactory(factory);
            redis.setKeySerializer(RedisSerializer.string());
            redis.setHashKeySerializer(RedisSerializer.string());
            redis.afterPropertiesSet();
            check(new RedisSessionRepository(redis), redis);
        } finally {
            factory.destroy();
        }
    }

    static <S extends Session> void check(SessionRepository<S> sessions, RedisTemplate<String, Object> redis) {
        S session = sessions.createSession();
        session.setMaxInactiveInterval(Duration.ofSeconds(600));
        session.setAttribute("cart", 3);
        sessions.save(session);
        String before = session.getId();

        // Spring Security does this at login.
        session = sessions.findById(before);
        String after = session.changeSessionId();
        session.setAttribute("user", "ada");
        sessions.save(session);
        assert sessions.findById(before) == null;

        session = sessions.findById(after);
        assert session.getAttribute("cart").equals(3) && session.getAttribute("user").equals("ada");
        String key = "spring:session:sessions:" + after;
        assert redis.keys("*").equals(Set.of(key));
        assert redis.getExpire(key) > 0 && redis.getExpire(key) <= 600;

        session.removeAttribute("cart");
        sessions.save(session);
        assert sessions.findById(after).getAttributeNames().equals(Set.of("user"));

        sessions.deleteById(after);
        assert redis.keys("*").isEmpty();
    }
}
