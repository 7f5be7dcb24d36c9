//! `quorate clients`: lists the clients that are connected to the nodes, and their activity.

use admin::clients::{self, NodeClients};
use clap::Args;

use super::{
    arguments::Cluster,
    client::{self, ClientsRequest, NodeReply},
    encoding::escaped,
    exit::{CommandError, Exit},
    output::{self, Rows},
};

/// List clients with their recent rates, busiest first, or close their connections.
#[derive(Debug, Args)]
#[command(after_help = "Rates cover about the last ten seconds, and include connections that have closed since. \
        Connections with the same name, user and host are shown as one client. Applications choose their name with the \
        client option `name`, or with `User-Agent` over HTTP.

A disconnected client reconnects automatically. To lock it out, remove its token or its user (see `quorate auth \
        --help`). The exit code is 5 if a node did not respond.

Examples:
  quorate clients
  quorate clients --connections
  quorate clients --end-user importer
  quorate clients --end-address 10.0.0.9")]
pub struct Clients {
    /// Show each connection in a row of its own.
    #[arg(long)]
    connections: bool,

    /// Close all of this user's connections.
    #[arg(long, value_name = "NAME", default_value = "")]
    end_user: String,

    /// Close all connections from this address (the port is optional).
    #[arg(long, value_name = "ADDRESS", default_value = "")]
    end_address: String,

    #[command(flatten)]
    cluster: Cluster,
}

impl Clients {
    pub fn run(self) -> Result<Exit, CommandError> {
        let Self { connections, end_user, end_address, cluster } = self;
        let request = ClientsRequest { end_user, end_address };
        let replies = client::with_connection(&cluster, async |connection| {
            Ok(clients::query_with_rates(connection, &request).await)
        })?;
        cluster.output.show(&clients::as_json(&replies), || print_table(&replies, connections))?;
        let silent = replies.iter().filter(|reply| reply.answer.is_err()).count();
        if silent == replies.len()
            && let Some(Err(error)) = replies.into_iter().next().map(|reply| reply.answer)
        {
            return Err(error.into());
        }
        Ok(if silent > 0 { Exit::Different } else { Exit::Done })
    }
}

fn print_table(replies: &[NodeReply<NodeClients>], by_connection: bool) -> Result<(), CommandError> {
    for reply in replies {
        if let Err(error) = &reply.answer {
            eprintln!("{}: {error}", reply.name);
        }
    }
    let mut rows = Rows::new(
        "CLIENT | USER | ADDRESS | TLS | >OPERATIONS/S | >BYTES/S | NODES | >CONNECTIONS | >CONNECTED | >OPERATIONS | ",
    );
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "–".to_owned());
    for client in clients::summarize(replies, by_connection) {
        let is_open = client.connections > 0;
        rows.push([
            escaped(client.name.as_bytes()),
            or_dash((!client.user.is_empty()).then(|| escaped(client.user.as_bytes()))),
            client.address,
            if client.is_encrypted { "yes" } else { "no" }.to_owned(),
            or_dash(client.rates.map(|(operations, _)| output::rate(operations))),
            or_dash(client.rates.map(|(_, bytes)| output::bytes(bytes.round() as u64))),
            match &client.nodes[..] {
                [node] => node.clone(),
                nodes => format!("{} nodes", nodes.len()),
            },
            output::grouped(client.connections),
            or_dash(is_open.then(|| output::duration(client.seconds))),
            or_dash(is_open.then(|| output::grouped(client.operations))),
            if client.ended > 0 { format!("{} ended", client.ended) } else { String::new() },
        ]);
    }
    Ok(rows.print()?)
}
