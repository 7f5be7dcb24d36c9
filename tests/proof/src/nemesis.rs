//! The fault injector (a *nemesis*, as in Jepsen). It injects a fault into one node at a time, and later heals it.

use cli::local::links::LinkEnd;

use crate::proxied::Proxied;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill,
    Pause,
    /// All messages from and to the node are dropped.
    CutOff,
    /// Messages to the node are dropped; messages from it arrive.
    Deaf,
    /// The node and one other node can't reach each other; clients reach both.
    Split,
    /// All messages from and to the node are delayed.
    Delay,
    /// Connections from and to the node break again and again.
    Breaks,
}

/// The delay of [`Fault::Delay`]: longer than a disk flush, but shorter than any timeout.
const DELAY: std::time::Duration = std::time::Duration::from_millis(120);

/// [`Fault::Breaks`] breaks a connection once in this many chunks.
const BREAKS_ONE_IN: u32 = 400;

impl Fault {
    pub const ALL: [Self; 7] =
        [Self::Kill, Self::Pause, Self::CutOff, Self::Deaf, Self::Split, Self::Delay, Self::Breaks];

    pub fn begin(self, cluster: &mut Proxied, node: usize) {
        let me = LinkEnd::Node(node);
        let links = cluster.links();
        let others: Vec<LinkEnd> = links.ends().filter(|end| *end != me).collect();
        match self {
            Self::Kill => cluster.kill(node),
            Self::Pause => cluster.pause(node),
            Self::CutOff => cluster.isolate(node),
            Self::Deaf => others.into_iter().for_each(|other| links.change(other, me, |weather| weather.is_cut = true)),
            Self::Split => links.cut(me, LinkEnd::Node((node + 1) % cluster.nodes())),
            Self::Delay => {
                for other in others {
                    links.change(other, me, |weather| weather.delay = DELAY);
                    links.change(me, other, |weather| weather.delay = DELAY);
                }
            }
            Self::Breaks => {
                for other in others {
                    links.change(other, me, |weather| weather.breaks_one_in = BREAKS_ONE_IN);
                    links.change(me, other, |weather| weather.breaks_one_in = BREAKS_ONE_IN);
                }
            }
        }
    }

    pub fn end(self, cluster: &mut Proxied, node: usize) {
        match self {
            Self::Kill => cluster.restart(node),
            Self::Pause => cluster.resume(node),
            Self::CutOff | Self::Deaf | Self::Split | Self::Delay | Self::Breaks => cluster.links().heal(),
        }
    }
}
