//! Checks whether scanning the Redis primaries will find all keys, by querying the servers' state.

use std::{collections::BTreeMap, io};

use redis::{Value, cmd};

use super::{
    ALL_SLOTS, Database,
    connection::{Connection, Server},
    reply::parse,
};

/// Maximum time that a replica may go without contact from its primary. By default a primary pings every ten seconds,
/// but replicas time out only after a minute.
const SILENT_SECONDS_MAX: u64 = 25;

impl Database {
    /// Fails if some keys are known to be unreachable, and returns warnings if some may be.
    pub fn check(&self) -> io::Result<Vec<String>> {
        let mut seed = self.seed.reconnection(None);
        if self.slots.is_empty() {
            return Ok(check_link(&mut seed)?.into_iter().collect());
        }
        if super::slots(&mut seed)? != self.slots {
            return Err(io::Error::other("hash slots have moved, so keys may have been missed"));
        }
        let unowned = ALL_SLOTS.len().saturating_sub(self.slots.iter().map(|(range, _)| range.len()).sum());
        let unowned = (unowned > 0).then(|| format!("{unowned} hash slots have no primary, so keys may be missing"));
        Ok(unowned.into_iter().chain(self.check_migrations(&mut seed)?).collect())
    }

    /// Warns if most keys have disappeared since the database was opened. A smaller loss may be ordinary expiry.
    pub fn check_size(&self) -> io::Result<Option<String>> {
        let mut keys = 0;
        for primary in &self.primaries {
            keys += parse::<u64>(primary.connection().call(&cmd("DBSIZE"))?)?;
        }
        let warning = format!("the source has shrunk from {} to {keys} keys meanwhile; was it flushed?", self.keys());
        Ok((keys < self.keys() / 2).then_some(warning))
    }

    /// Names the other databases that have keys, if the user may run `INFO`.
    pub(super) fn other_databases(&self) -> io::Result<Option<String>> {
        let mut others = BTreeMap::<i64, u64>::new();
        for primary in &self.primaries {
            let info = primary.connection().info("keyspace")?;
            for name in info.keys() {
                let counts: String = info.get(name).unwrap_or_default();
                let number = name.strip_prefix("db").and_then(|number| number.parse().ok());
                let keys = counts.strip_prefix("keys=").and_then(|rest| rest.split(',').next()?.parse::<u64>().ok());
                if let Some((number, keys)) = number.zip(keys).filter(|(it, keys)| *it != self.number && *keys > 0) {
                    *others.entry(number).or_default() += keys;
                }
            }
        }
        let each: Vec<_> = others.iter().map(|(number, keys)| format!("database {number} has {keys}")).collect();
        let text = format!("only database {} is read, but others have keys too: {}", self.number, each.join(", "));
        Ok((!others.is_empty()).then_some(text))
    }

    /// Checks for slot migrations on every primary. Only a migration's source and target know of it, and `CLUSTER
    /// SLOTS` omits a target that owns no slot yet.
    fn check_migrations(&self, seed: &mut Connection) -> io::Result<Option<String>> {
        let Ok(nodes) = nodes(seed)? else {
            return Ok(Some("can't check for slots that are being moved; allow this user `cluster|nodes`".into()));
        };
        for primary in &self.primaries {
            check_settled(&primary.server, nodes_of(primary.server.reconnection(None))?)?;
        }
        for server in nodes.lines().filter_map(slotless_primary).map(|address| self.seed.at(&address)) {
            // This server owns no slots, so it need not be reachable.
            check_settled(&server, nodes_of(server.connection()).unwrap_or_default())?;
        }
        Ok(None)
    }
}

fn check_link(connection: &mut Connection) -> io::Result<Option<String>> {
    let info = connection.info("replication")?;
    let problem = if info.get::<String>("master_link_status").is_some_and(|status| status != "up") {
        "has lost its primary"
    } else if info.get("master_last_io_seconds_ago") > Some(SILENT_SECONDS_MAX) {
        "has not heard from its primary lately"
    } else if info.is_empty() && super::greeting(connection)?.contains(&Value::BulkString("replica".into())) {
        "can't be checked without the right to run INFO"
    } else {
        return Ok(None);
    };
    Ok(Some(format!("the server is a replica that {problem}, so its keys may be stale or missing; read the primary")))
}

/// The inner error is the server's refusal.
fn nodes(connection: &mut Connection) -> io::Result<io::Result<String>> {
    connection.call(cmd("CLUSTER").arg("NODES")).map(parse)
}

fn nodes_of(mut connection: Connection) -> io::Result<String> {
    nodes(&mut connection)?
}

/// A slot in migration appears as `[93->-ID]` or `[93-<-ID]`.
fn check_settled(server: &Server, nodes: String) -> io::Result<()> {
    let is_open = |word: &&str| word.contains("->-") || word.contains("-<-");
    let Some(slot) = nodes.split_whitespace().find(is_open).and_then(|word| word[1..].split('-').next()) else {
        return Ok(());
    };
    Err(io::Error::other(format!(
        "hash slot {slot} is being moved at {server}, so keys could be missed; let resharding finish, or run \
         `redis-cli --cluster fix`"
    )))
}

/// Reads `ID HOST:PORT@BUS FLAGS PRIMARY PING PONG EPOCH LINK [SLOT…]`.
fn slotless_primary(line: &str) -> Option<(String, u16)> {
    let [_, address, "master" | "myself,master", _, _, _, _, "connected", slots @ ..] =
        &line.split_whitespace().collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let (host, port) = address.split('@').next()?.rsplit_once(':')?;
    slots.iter().all(|slot| slot.starts_with('[')).then_some((host.to_owned(), port.parse().ok()?))
}
