// A site with its sessions in Redis. The arguments are the URL of Redis and the port to serve.
import { RedisStore } from 'connect-redis';
import express from 'express';
import session from 'express-session';
import { createClient } from 'redis';

const [url, port] = process.argv.slice(2);
const store = new RedisStore({ client: await createClient({ url }).connect() });

express()
  .use(
    session({ store, secret: 'only for tests', resave: false, saveUninitialized: false, cookie: { maxAge: 600_000 } }),
  )
  .post('/login', (request, response) => {
    request.session.user = 'ada';
    response.end();
  })
  .post('/logout', (request, response, next) =>
    request.session.destroy((error) => (error ? next(error) : response.end())),
  )
  .get('/user', (request, response) => response.send(request.session.user ?? 'anonymous'))
  .listen(Number(port), '127.0.0.1');
