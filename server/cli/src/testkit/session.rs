//! Executes the commands of the control [protocol](super::protocol) on a local cluster.

use std::{net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    protocol::{Command, Request, Split},
    ring_changes,
};
use crate::{
    exit::CommandError,
    local::{LocalCluster, Node, ProcessState, links::LinkEnd},
};

/// The maximum size of the log tail in a reply. Replies also give the path of the whole log.
const LOG_BYTES_MAX: u64 = 1 << 20;

pub(crate) struct Session<'c> {
    pub(crate) cluster: &'c mut LocalCluster,
    /// Which nodes can reach each other, while there is a network partition.
    split: Option<Split>,
}

/// A node, as replies describe it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeView {
    pub(crate) node: usize,
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) region: Option<String>,
    /// `None` if the process has exited.
    pub(crate) process: Option<u32>,
    state: String,
    /// The exit status.
    ended: Option<String>,
    data: PathBuf,
    log: PathBuf,
}

impl<'c> Session<'c> {
    pub(crate) fn new(cluster: &'c mut LocalCluster) -> Self {
        Self { cluster, split: None }
    }

    pub(crate) fn parse(&self, line: &[u8]) -> Request {
        let names: Vec<String> = self.cluster.nodes().iter().map(|node| node.files.name.clone()).collect();
        Request::parse(line, &names)
    }

    /// Executes a request, and returns the reply.
    pub(crate) async fn answer(&mut self, request: Request) -> Value {
        let outcome = match &request.command {
            Ok(command) => self.execute(command).await.map_err(|error| error.to_string()),
            Err(why) => Err(why.clone()),
        };
        match outcome {
            Ok(more) => request.done(more),
            Err(why) => request.failed(&why),
        }
    }

    async fn execute(&mut self, command: &Command) -> Result<Value, CommandError> {
        match command {
            Command::Kill(nodes) => {
                self.each_running(nodes)?;
                nodes.iter().try_for_each(|node| self.cluster.kill(*node))?;
                self.views(nodes)
            }
            Command::Stop(nodes) => {
                self.each_running(nodes)?;
                self.stop(nodes).await?;
                self.views(nodes)
            }
            Command::Restart(nodes) => {
                self.restart(nodes).await?;
                self.views(nodes)
            }
            Command::Pause(nodes) => {
                self.each_running(nodes)?;
                for node in nodes {
                    self.cluster.node(*node).pause().await?;
                }
                self.views(nodes)
            }
            Command::Resume(nodes) => {
                self.each_running(nodes)?;
                nodes.iter().try_for_each(|node| self.cluster.node(*node).resume())?;
                self.views(nodes)
            }
            Command::Partition(split) => {
                self.cluster.partition(&ends(split));
                self.split = Some(split.clone());
                Ok(Value::Null)
            }
            Command::CutOff(region) => self.cluster.cut_off(region).map(|()| Value::Null),
            Command::Heal => {
                self.cluster.heal();
                self.split = None;
                Ok(Value::Null)
            }
            Command::Add => {
                let added = ring_changes::add(self.cluster, None).await?;
                self.all_after(Some(added))
            }
            Command::Join { replaces, region } => {
                let added = ring_changes::join(self.cluster, *replaces, region.as_deref()).await?;
                self.all_after(Some(added))
            }
            Command::Remove(node) => {
                ring_changes::remove(self.cluster, *node).await?;
                self.all_after(None)
            }
            Command::Replace(node) => {
                let added = ring_changes::replace(self.cluster, *node).await?;
                self.all_after(Some(added))
            }
            Command::Log(node) => Ok(json!({"log": self.cluster.log_end(*node, LOG_BYTES_MAX)?})),
            Command::Status => {
                let mut answer = self.all_after(None)?;
                if let Some(split) = &self.split {
                    answer["groups"] = json!(split.groups);
                    answer["clients"] = json!(split.clients);
                }
                Ok(answer)
            }
        }
    }

    /// The state of all nodes, and the number of a node that was added.
    fn all_after(&mut self, added: Option<usize>) -> Result<Value, CommandError> {
        let all: Vec<usize> = (0..self.cluster.nodes().len()).collect();
        let mut answer = self.views(&all)?;
        answer["regions"] = json!(self.cluster.regions());
        if let Some(added) = added {
            answer["node"] = json!(added);
        }
        Ok(answer)
    }

    /// Starts nodes again; those that run are stopped in order first.
    async fn restart(&mut self, nodes: &[usize]) -> Result<(), CommandError> {
        self.stop(nodes).await?;
        nodes.iter().try_for_each(|node| self.cluster.begin_again(*node))?;
        for node in nodes {
            self.cluster.wait_until_serving(*node).await.inspect_err(|_| ring_changes::give_up(self.cluster, *node))?;
        }
        Ok(())
    }

    async fn stop(&mut self, nodes: &[usize]) -> Result<(), CommandError> {
        nodes.iter().try_for_each(|node| self.cluster.node(*node).terminate())?;
        for node in nodes {
            self.cluster.wait_until_ended(*node).await?;
        }
        Ok(())
    }

    /// Returns an error if one of them has exited: then nothing is done to the others either.
    fn each_running(&mut self, nodes: &[usize]) -> Result<(), CommandError> {
        for node in nodes {
            if let ProcessState::Ended(status) = self.cluster.node(*node).state()? {
                let name = &self.cluster.nodes()[*node].files.name;
                let message = format!("{name} is not running: it exited ({status}); use restart to start it again");
                return Err(CommandError::failed(message));
            }
        }
        Ok(())
    }

    /// The first output line, which reports that the cluster is ready.
    pub(crate) fn ready(&mut self) -> Result<Value, CommandError> {
        let mut line = self.all_after(None)?;
        line["ready"] = true.into();
        line["version"] = env!("CARGO_PKG_VERSION").into();
        line["endpoints"] = json!(self.cluster.endpoints());
        line["url"] = format!("quorate://{}", self.cluster.endpoints().join(",")).into();
        line["directory"] = json!(self.cluster.directory());
        Ok(line)
    }

    fn views(&mut self, nodes: &[usize]) -> Result<Value, CommandError> {
        let views = nodes.iter().map(|node| self.view(*node)).collect::<Result<Vec<_>, _>>()?;
        Ok(json!({"nodes": views}))
    }

    fn view(&mut self, at: usize) -> Result<NodeView, CommandError> {
        let (state, ended) = match self.cluster.node(at).state()? {
            ProcessState::Running => ("running", None),
            ProcessState::Paused => ("paused", None),
            ProcessState::Ended(status) => ("ended", Some(status.to_string())),
        };
        let Node { files, process, .. } = &self.cluster.nodes()[at];
        Ok(NodeView {
            node: at,
            name: files.name.clone(),
            address: files.address,
            region: files.region.clone(),
            process: ended.is_none().then(|| process.id()),
            state: state.to_owned(),
            ended,
            data: files.data.clone(),
            log: files.log.clone(),
        })
    }
}

fn ends(split: &Split) -> Vec<Vec<LinkEnd>> {
    let groups = split.groups.iter().enumerate();
    let group = |(number, nodes): (usize, &Vec<usize>)| {
        let clients = (number == split.clients).then_some(LinkEnd::Clients);
        nodes.iter().copied().map(LinkEnd::Node).chain(clients).collect()
    };
    groups.map(group).collect()
}
