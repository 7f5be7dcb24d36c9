//! Lists the clients that are connected to each node, with their recent request rates.

use std::collections::{BTreeMap, btree_map::Entry};

use reports::diagnosis::{ClientRate, DiagnosisRequest, client_name};
use serde_json::{Value, json};

use crate::client::{ClientsRequest, ClusterConnection, ConnectedClient, JsonMethod, Node, NodeReply};

/// The clients of one node, busiest first.
#[derive(Debug)]
pub struct NodeClients {
    /// The open connections with their rates. An overloaded node may report none.
    pub open: Vec<(ConnectedClient, Option<ClientRate>)>,
    /// The clients whose connections have closed in the last seconds.
    pub closed: Vec<ClientRate>,
}

/// A client with all its connections, or one connection.
#[derive(Debug, Default)]
pub struct ClientSummary {
    pub name: String,
    pub user: String,
    /// The client's address, including the port if it has only one connection.
    pub address: String,
    pub is_encrypted: bool,
    /// The nodes that it has used.
    pub nodes: Vec<String>,
    /// This field and the next three cover the client's open connections. `seconds` is the age of the oldest.
    pub connections: u64,
    pub ended: u64,
    pub seconds: u64,
    pub operations: u64,
    /// Operations and bytes per second; `None` if none of its nodes reports rates.
    pub rates: Option<(f64, f64)>,
}

/// Lists the clients of all nodes with their request rates, and ends the connections that the request names.
pub async fn query_with_rates(connection: &ClusterConnection, request: &ClientsRequest) -> Vec<NodeReply<NodeClients>> {
    connection.refresh_overview().await;
    let ask = async |node: Node| {
        // Fetch the rates first, because `request` may close this very connection. It is sent even if the fetch fails.
        let rates = node.call_serialized(JsonMethod::Diagnose, &DiagnosisRequest::ClientRates).await.ok();
        Ok(NodeClients::new(node.clients(request.clone()).await?, rates))
    };
    connection.ask(&connection.present(), ask).await
}

impl NodeClients {
    fn new(connections: Vec<ConnectedClient>, rates: Option<Vec<ClientRate>>) -> Self {
        let (has_rates, mut closed, mut by_connection) = (rates.is_some(), Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for rate in rates.into_iter().flatten() {
            match rate.is_closed {
                true => closed.push(rate),
                false => by_connection.entry((rate.address.clone(), rate.user.clone())).or_default().push(rate),
            }
        }
        let with_rate = |connection: ConnectedClient| {
            let rate = by_connection.get_mut(&(connection.address.clone(), connection.user.clone())).and_then(Vec::pop);
            (connection, has_rates.then(|| rate.unwrap_or_default()))
        };
        let mut open: Vec<_> = connections.into_iter().map(with_rate).collect();
        // The remaining connections closed between the two requests.
        closed.extend(by_connection.into_values().flatten().filter(|rate| rate.operations_per_second > 0.0));
        let per_second = |rate: &Option<ClientRate>| rate.as_ref().map_or(0.0, |rate| rate.operations_per_second);
        open.sort_by(|(one, one_rate), (other, other_rate)| {
            per_second(other_rate).total_cmp(&per_second(one_rate)).then(other.operations.cmp(&one.operations))
        });
        Self { open, closed }
    }
}

/// The clients of the whole cluster, busiest first. Connections with the same name, user and host count as one client,
/// unless `by_connection` is set.
pub fn summarize(replies: &[NodeReply<NodeClients>], by_connection: bool) -> Vec<ClientSummary> {
    let mut summaries = BTreeMap::<_, ClientSummary>::new();
    for (node, clients) in replies.iter().filter_map(|reply| Some((&reply.name, reply.answer.as_ref().ok()?))) {
        let open = clients.open.iter().map(|(open, rate)| ClientSummary::of_open(node, open, rate.as_ref()));
        for one in open.chain(clients.closed.iter().map(|rate| ClientSummary::of_closed(node, rate))) {
            let place = if by_connection { format!("{node} {}", one.address) } else { host(&one.address).to_owned() };
            match summaries.entry((one.name.clone(), one.user.clone(), one.is_encrypted, place)) {
                Entry::Occupied(mut sum) => sum.get_mut().add(one),
                Entry::Vacant(first) => _ = first.insert(one),
            }
        }
    }
    let mut all: Vec<ClientSummary> = summaries.into_values().collect();
    let per_second = |client: &ClientSummary| client.rates.unwrap_or_default().0;
    all.sort_by(|one, other| per_second(other).total_cmp(&per_second(one)).then(other.operations.cmp(&one.operations)));
    all
}

impl ClientSummary {
    fn of_open(node: &str, open: &ConnectedClient, rate: Option<&ClientRate>) -> Self {
        Self {
            name: client_name(&open.client, rate.map_or("", |rate| &rate.agent)),
            user: open.user.clone(),
            address: open.address.clone(),
            is_encrypted: open.is_encrypted,
            nodes: vec![node.to_owned()],
            connections: 1,
            ended: open.is_ended.into(),
            seconds: open.seconds,
            operations: open.operations,
            rates: rate.map(|rate| (rate.operations_per_second, rate.bytes_per_second)),
        }
    }

    fn of_closed(node: &str, rate: &ClientRate) -> Self {
        Self {
            name: client_name(&rate.client, &rate.agent),
            user: rate.user.clone(),
            address: host(&rate.address).to_owned(),
            is_encrypted: rate.is_encrypted,
            nodes: vec![node.to_owned()],
            rates: Some((rate.operations_per_second, rate.bytes_per_second)),
            ..Self::default()
        }
    }

    /// The connections of one node must be added together.
    fn add(&mut self, other: Self) {
        self.address = host(&self.address).to_owned();
        self.nodes.extend(other.nodes);
        self.nodes.dedup();
        self.connections += other.connections;
        self.ended += other.ended;
        self.seconds = self.seconds.max(other.seconds);
        self.operations += other.operations;
        self.rates = self.rates.into_iter().chain(other.rates).reduce(|one, other| (one.0 + other.0, one.1 + other.1));
    }
}

/// An address without its port, if it has one. IPv6 addresses are in brackets.
fn host(address: &str) -> &str {
    address.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(address, |(host, _)| host)
}

/// The clients of some nodes, as JSON.
pub fn as_json(replies: &[NodeReply<NodeClients>]) -> Value {
    let open = |(client, rate): &(ConnectedClient, Option<ClientRate>)| {
        let rate = rate.as_ref();
        let mut json = json!(client);
        json["agent"] = json!(rate.map_or("", |rate| &rate.agent));
        json["operations_per_second"] = json!(rate.map(|rate| rate.operations_per_second));
        json["bytes_per_second"] = json!(rate.map(|rate| rate.bytes_per_second));
        json
    };
    let closed = |rate: &ClientRate| {
        json!({
            "user": rate.user, "host": host(&rate.address), "client": rate.client, "agent": rate.agent, "tls": rate.is_encrypted,
            "operations_per_second": rate.operations_per_second, "bytes_per_second": rate.bytes_per_second,
        })
    };
    let node = |reply: &NodeReply<NodeClients>| match &reply.answer {
        Ok(clients) => json!({
            "node": reply.name,
            "clients": clients.open.iter().map(open).collect::<Value>(),
            "closed": clients.closed.iter().map(closed).collect::<Value>(),
        }),
        Err(error) => json!({"node": reply.name, "error": error.to_string()}),
    };
    replies.iter().map(node).collect()
}

#[cfg(test)]
mod tests {
    use dynamo::layout::NodeIndex;

    use super::{ClientRate, ConnectedClient, NodeClients, NodeReply, summarize};

    /// A node with connections from `[::1]`, each with its name, its port and its rate.
    fn node(name: &str, connections: &[(&str, u16, f64)], has_rates: bool) -> NodeReply<NodeClients> {
        let (mut open, mut rates) = (Vec::new(), Vec::new());
        for &(client, port, operations_per_second) in connections {
            let (client, address) = (client.to_owned(), format!("[::1]:{port}"));
            open.push(ConnectedClient { client: client.clone(), address: address.clone(), ..Default::default() });
            rates.push(ClientRate { client, address, operations_per_second, ..ClientRate::default() });
        }
        let answer = Ok(NodeClients::new(open, has_rates.then_some(rates)));
        NodeReply { index: NodeIndex(0), name: name.to_owned(), answer }
    }

    #[test]
    fn a_client_is_ranked_by_the_sum_of_its_connections_and_a_node_may_report_no_rates() {
        let replies = [
            node("n1", &[("web", 1, 30.0), ("import", 2, 20.0)], true),
            node("n2", &[("import", 3, 20.0)], true),
            node("n3", &[("import", 4, 20.0), ("cron", 5, 99.0)], false),
        ];
        let summaries = summarize(&replies, false);
        let shown: Vec<_> = summaries.iter().map(|it| (&*it.name, &*it.address, it.connections, it.rates)).collect();
        let expected = [
            ("import", "[::1]", 3, Some((40.0, 0.0))),
            ("web", "[::1]:1", 1, Some((30.0, 0.0))),
            ("cron", "[::1]:5", 1, None),
        ];
        assert_eq!(shown, expected);
        assert_eq!(summarize(&replies, true).len(), 5);
    }
}
