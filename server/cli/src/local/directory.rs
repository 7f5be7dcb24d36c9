//! The directory of a local cluster: a configuration, a log and a data directory for each node, created at the first
//! start and used again at later ones.

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use daemon::config::Source;
use dynamo::upgrade::ClusterVersion;
use store::Store;
use tempfile::TempDir;

use super::{
    NODES_MAX, new_ports,
    ports::{self, Reserved},
    system::{Claim, claim_name},
};
use crate::{arguments::Identity, certs, exit::CommandError};

/// The zones of the nodes, as with three racks.
const ZONES: [&str; 3] = ["a", "b", "c"];

const SECRET_BYTES: usize = 32;

/// The default replication factor, the same as for a production cluster.
const REPLICAS_DEFAULT: u8 = 3;

/// How many nodes can be added to a cluster with fault-injection proxies. Their ports and proxies are created at
/// startup, and more would slow down every test.
const SPARE_NODES: usize = 6;

#[derive(Clone, Debug, Default)]
pub struct Setup {
    /// The names of the regions; if empty, the directory's existing regions are used. A cluster with regions always has
    /// fault-injection proxies.
    pub regions: Vec<String>,
    /// Number of nodes per region; `None` keeps the directory's existing number.
    pub nodes: Option<u16>,
    /// The port of the first node; the other nodes use the following ports. `None` selects any free ports.
    pub port: Option<u16>,
    /// Its directory; `None` for a temporary one that is removed with the cluster.
    pub directory: Option<PathBuf>,
    pub serve_arguments: Vec<String>,
    /// The replication factor; `None` for three. Ignored if the directory has a cluster already.
    pub replicas: Option<u8>,
    /// Whether every node has a proxy, at the address that nodes and clients use.
    pub is_proxied: bool,
    /// Whether a new cluster uses TLS, with certificates in its directory.
    pub is_encrypted: bool,
    /// Whether the nodes serve HTTP. Each uses its main port plus 1,000, if that is free.
    pub has_http: bool,
}

/// A marker file that exists in a cluster's directory until its regions are linked, so that the next start completes an
/// interrupted one.
pub(super) const UNLINKED: &str = "unlinked";

/// The extension of the file, next to a node's configuration, that holds the name of its region.
const REGION: &str = "region";

/// The folder of the certificates in a cluster's directory.
const CERTIFICATES: &str = "certs";

/// The name of the client certificate in the certificates folder.
const CLIENT: &str = "dev";

/// What a client of the cluster in a directory needs to connect.
pub(super) fn identity(path: &Path) -> Identity {
    let file = |name: &str| path.join(CERTIFICATES).join(name);
    if !file("ca.crt").exists() {
        return Identity::default();
    }
    Identity {
        tls_ca: Some(file("ca.crt")),
        tls_certificate: Some(file(&format!("{CLIENT}.crt"))),
        tls_key: Some(file(&format!("{CLIENT}.key"))),
        ..Identity::default()
    }
}

pub(crate) const NODES_DEFAULT: u16 = 3;

#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    temporary: Option<TempDir>,
    pub(super) nodes: Vec<NodeFiles>,
    /// Files of the nodes that may be added, the next one first.
    pub(super) spare: Vec<NodeFiles>,
    pub(super) is_proxied: bool,
    /// Reserved for as long as the cluster lives.
    ports: Vec<Reserved>,
    /// Keeps other commands from running the same cluster.
    _claim: (Claim, File),
}

#[derive(Clone, Debug)]
pub struct NodeFiles {
    pub name: String,
    pub region: Option<String>,
    /// Where the node itself listens.
    pub listen: SocketAddr,
    /// The address that others use: that of its proxy, if it has one.
    pub address: SocketAddr,
    pub configuration: PathBuf,
    pub data: PathBuf,
    pub log: PathBuf,
}

impl Directory {
    /// Opens the cluster in the directory, or creates one.
    pub(super) fn prepare(setup: &Setup) -> Result<Self, CommandError> {
        let (path, temporary) = match &setup.directory {
            Some(path) => (path.clone(), None),
            None => {
                let folder = tempfile::Builder::new().prefix("quorate-").tempdir().map_err(|error| {
                    CommandError::file("create a directory in", &std::env::temp_dir(), &error)
                        .next("quorate dev --dir DIRECTORY")
                })?;
                (folder.path().to_owned(), Some(folder))
            }
        };
        // Configurations contain the cluster's secret.
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&path).and_then(|()| path.canonicalize());
        let path = made.map_err(|error| CommandError::file("create the directory", &path, &error))?;
        let claim = claim(&path)?;
        let (nodes, mut ports) = match numbers(&path, ".toml").is_empty() {
            false => found(&path, setup)?,
            true => make(&path, setup)?,
        };
        let is_proxied = nodes.iter().any(|node| node.address != node.listen);
        let spare = if is_proxied { spare(&path, &mut ports)? } else { Vec::new() };
        Ok(Self { path, temporary, nodes, spare, is_proxied, ports, _claim: claim })
    }

    /// Creates the configuration of another node, which joins the ring that is reached at these addresses, in the place
    /// of a node of this name if one is given.
    pub(super) fn add(&mut self, through: &[String], replaces: Option<&str>) -> Result<NodeFiles, CommandError> {
        let mut files = match self.is_proxied {
            true => self.spare.first().cloned().ok_or_else(|| {
                CommandError::failed(format!("no more than {SPARE_NODES} nodes can be added to a test cluster"))
            })?,
            false => self.make_room()?,
        };
        let seed = self.nodes.iter().find(|node| through.contains(&node.address.to_string()));
        files.region = seed.unwrap_or(&self.nodes[0]).region.clone();
        let zone = ZONES[self.nodes.iter().filter(|node| node.region == files.region).count() % ZONES.len()];
        let text = joining_text(&files, &self.nodes[0].configuration, through, replaces, zone)?;
        write(&files, &text)?;
        if self.is_proxied {
            self.spare.remove(0);
        }
        self.nodes.push(files.clone());
        Ok(files)
    }

    /// Takes back the node that was added last, because its process could not be started: the next one gets its files, and
    /// the proxy that goes with its place in the list.
    pub(super) fn take_back(&mut self) {
        let Some(files) = self.nodes.pop() else { return };
        if let Err(error) = fs::remove_file(&files.configuration) {
            tracing::warn!(
                file = %files.configuration.display(),
                %error,
                "can't remove the configuration of a node that failed to start"
            );
        }
        if self.is_proxied {
            self.spare.insert(0, files);
        }
    }

    /// Files and a port for one more node: the port after the last node's, if it is free.
    fn make_room(&mut self) -> Result<NodeFiles, CommandError> {
        if self.nodes.len() >= usize::from(NODES_MAX) {
            return Err(CommandError::usage(format!("a local cluster can have at most {NODES_MAX} nodes")));
        }
        let last = self.nodes.last().map(|node| node.listen.port());
        let port = ports::reserve_after(last.unwrap_or(0))
            .map_err(|error| CommandError::failed(format!("can't listen on a loopback port: {error}")))?;
        let files = files(&self.path, next_number(&self.path), port.address, port.address);
        self.ports.push(port);
        Ok(files)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn is_temporary(&self) -> bool {
        self.temporary.is_some()
    }
}

/// The distinct regions of these nodes, in order.
pub(super) fn region_names(nodes: &[NodeFiles]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    nodes.iter().filter_map(|node| node.region.as_ref()).filter(|name| seen.insert(*name)).cloned().collect()
}

fn node_name(number: u16) -> String {
    format!("n{number}")
}

fn configuration(path: &Path, number: u16) -> PathBuf {
    path.join(format!("{}.toml", node_name(number)))
}

fn files(path: &Path, number: u16, listen: SocketAddr, address: SocketAddr) -> NodeFiles {
    let name = node_name(number);
    let (configuration, data) = (configuration(path, number), path.join(&name));
    NodeFiles { listen, address, configuration, data, log: path.join(format!("{name}.log")), name, region: None }
}

/// The numbers of the nodes that have a file with this ending in a directory, or without one their data.
fn numbers(path: &Path, ending: &str) -> Vec<u16> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let number = |name: &str| -> Option<u16> {
        let number = name.strip_prefix('n')?.strip_suffix(ending)?.parse().ok()?;
        (name == format!("{}{ending}", node_name(number))).then_some(number)
    };
    let mut numbers: Vec<u16> = entries.filter_map(|entry| number(entry.file_name().to_str()?)).collect();
    numbers.sort_unstable();
    numbers
}

/// The number of the next node: above all that have left anything here, so that it never starts on the data of a removed
/// one.
fn next_number(path: &Path) -> u16 {
    let used = [".toml", ".log", ""].into_iter().flat_map(|ending| numbers(path, ending));
    used.max().unwrap_or(0).saturating_add(1)
}

/// Claims a directory until this process exits. The claim names its inode, so the directory stays open: if it is removed,
/// a new one must not get the same number.
fn claim(path: &Path) -> Result<(Claim, File), CommandError> {
    let claimed = File::open(path).and_then(|open| {
        let folder = open.metadata()?;
        let name = format!("quorate-local-directory-{}-{}", folder.dev(), folder.ino());
        Ok((claim_name(&name)?, open))
    });
    claimed.map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => {
            CommandError::failed(format!("the cluster in {} is already running", path.display()))
                .next("stop it first, or use the running cluster")
        }
        _ => CommandError::file("use the directory", path, &error),
    })
}

/// Opens an existing cluster, on the addresses that are in its layout or, if others use those, on new ones.
fn found(path: &Path, setup: &Setup) -> Result<(Vec<NodeFiles>, Vec<Reserved>), CommandError> {
    let mut found = Vec::new();
    for number in numbers(path, ".toml") {
        let file = configuration(path, number);
        let data = data_of(&file, path.join(node_name(number)));
        let source = Source::defaults().file(&file).set("data", data.display().to_string());
        let config = source.load().map_err(|error| {
            CommandError::usage(error.to_string()).next(format!("quorate config check {}", file.display()))
        })?;
        let known = config.members().into_iter().find(|member| member.name == config.name);
        let address = known.and_then(|member| member.address.parse().ok()).unwrap_or(config.listen);
        let region = fs::read_to_string(file.with_extension(REGION)).ok().map(|name| name.trim().to_owned());
        if region.is_none() && (address != config.listen) != setup.is_proxied {
            let maker = if setup.is_proxied { "quorate dev" } else { "quorate testkit" };
            let message =
                format!("the cluster in {} was created by `{maker}` and uses different addresses", path.display());
            return Err(CommandError::usage(message).next(format!("{maker} --dir {}", path.display())));
        }
        found.push(NodeFiles { data, region, ..files(path, number, config.listen, address) });
    }
    if let (Some(port), Some(first)) = (setup.port, found.first().map(|node| node.address.port()))
        && port != first
    {
        let message = format!(
            "the nodes in {} use ports starting at {first}, which are recorded in the ring layout",
            path.display()
        );
        return Err(CommandError::usage(message).next("omit --port, which applies only to new directories"));
    }
    let regions = region_names(&found);
    if !setup.regions.is_empty() && !setup.regions.join(",").eq_ignore_ascii_case(&regions.join(",")) {
        let has = if regions.is_empty() { "no regions".to_owned() } else { format!("regions {}", regions.join(",")) };
        return Err(CommandError::usage(format!("the cluster in {} has {has}", path.display()))
            .next("omit --regions, which applies only to new directories"));
    }
    let size = found.iter().filter(|node| node.region.as_ref() == regions.first()).count();
    if let Some(wanted) = setup.nodes
        && usize::from(wanted) != size
    {
        let message = format!("{} holds a cluster of {size} nodes, not {wanted}", path.display());
        return Err(CommandError::usage(message).next(format!("--nodes {size} --dir …")));
    }
    let is_proxied = setup.is_proxied || !regions.is_empty();
    let proxies = found.iter().filter(|_| is_proxied).map(|node| (node, node.address));
    let addresses = found.iter().map(|node| (node, node.listen)).chain(proxies);
    let reserved: Result<Vec<_>, _> = addresses.map(|(node, address)| reserve(path, node, address)).collect();
    match reserved {
        Ok(ports) if !new_ports::are_unfinished(path) => Ok((found, ports)),
        // With proxies or an explicit port, the user expects these ports, so they are not changed.
        Err(taken) if is_proxied || setup.port.is_some() => Err(taken),
        others => {
            drop(others);
            let ports = new_ports::choose(path, &mut found)?;
            Ok((found, ports))
        }
    }
}

/// The data directory of a node: in the cluster's directory, or where an operator has moved it. An absolute path in a
/// copied configuration may be that of the original; the copy uses its own data.
fn data_of(configuration: &Path, own: PathBuf) -> PathBuf {
    let table = fs::read_to_string(configuration).ok().and_then(|text| text.parse::<toml::Table>().ok());
    let written = table.as_ref().and_then(|table| table.get("data")).and_then(toml::Value::as_str).map(PathBuf::from);
    let Some(written) = written.filter(|written| written.is_absolute() && *written != own) else { return own };
    let beside = written.parent().zip(configuration.file_name()).map(|(folder, name)| folder.join(name));
    let is_of_original = beside.is_some_and(|file| file.exists()) || !written.exists();
    if is_of_original && Store::exists(&own) { own } else { written }
}

fn reserve(path: &Path, node: &NodeFiles, address: SocketAddr) -> Result<Reserved, CommandError> {
    ports::reserve_address(address).map_err(|_| {
        let message = format!("{} can't listen on {address}: the address is in use", node.name);
        CommandError::failed(message).next(format!(
            "stop the process using it, which may be this cluster or the one that {} was copied from; or create a \
             new cluster, which gets its own ports",
            path.display()
        ))
    })
}

fn make(path: &Path, setup: &Setup) -> Result<(Vec<NodeFiles>, Vec<Reserved>), CommandError> {
    let ring_size = usize::from(setup.nodes.unwrap_or(NODES_DEFAULT));
    let count = ring_size * setup.regions.len().max(1);
    if count > usize::from(NODES_MAX) {
        return Err(CommandError::usage(format!("a local cluster can have at most {NODES_MAX} nodes, not {count}")));
    }
    let no_ports = |error| CommandError::failed(format!("can't listen on loopback ports: {error}"));
    // With proxies, a node may be down for long, and needs its port afterwards; `quorate dev` ends when a node dies.
    let advertised = match setup.port {
        _ if setup.is_proxied => ports::reserve_lasting(count),
        Some(port) => ports::reserve_from(port, count as u16),
        None => ports::reserve(count as u16),
    };
    let mut ports = advertised.map_err(no_ports)?;
    if setup.is_proxied || !setup.regions.is_empty() {
        ports.extend(ports::reserve_lasting(count).map_err(no_ports)?);
    }
    let listen = &ports[ports.len() - count..];
    let node = |at: usize| NodeFiles {
        region: setup.regions.get(at / ring_size).cloned(),
        ..files(path, at as u16 + 1, listen[at].address, ports[at].address)
    };
    let all: Vec<NodeFiles> = (0..count).map(node).collect();
    let secret = secret()?;
    if setup.is_encrypted {
        certs::create_local(&path.join(CERTIFICATES), CLIENT)?;
    }
    if setup.regions.len() > 1 {
        fs::write(path.join(UNLINKED), "").map_err(|error| CommandError::file("write in", path, &error))?;
    }
    for ring in all.chunks(ring_size) {
        ring.iter().try_for_each(|files| write(files, &file_text(files, ring, setup, &secret)))?;
    }
    Ok((all, ports))
}

/// Files and ports for nodes that may be added after the present ones.
fn spare(path: &Path, ports: &mut Vec<Reserved>) -> Result<Vec<NodeFiles>, CommandError> {
    let more = ports::reserve_lasting(2 * SPARE_NODES)
        .map_err(|error| CommandError::failed(format!("can't listen on loopback ports: {error}")))?;
    let numbers = next_number(path)..;
    let spare = numbers.zip(more.chunks(2)).map(|(number, pair)| files(path, number, pair[0].address, pair[1].address));
    let spare = spare.collect();
    ports.extend(more);
    Ok(spare)
}

/// Writes a node's region and configuration.
fn write(files: &NodeFiles, text: &str) -> Result<(), CommandError> {
    let path = &files.configuration;
    if let Some(region) = &files.region {
        let file = path.with_extension(REGION);
        fs::write(&file, region).map_err(|error| CommandError::file("write", &file, &error))?;
    }
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(|error| CommandError::file("write", path, &error))
}

/// The configuration of a node that joins the cluster of the configuration file `like`.
fn joining_text(
    files: &NodeFiles,
    like: &Path,
    through: &[String],
    replaces: Option<&str>,
    zone: &str,
) -> Result<String, CommandError> {
    let founder = Source::defaults()
        .file(like)
        .set("data", files.data.display().to_string())
        .load()
        .map_err(|error| CommandError::usage(error.to_string()))?;
    let NodeFiles { name, listen, address, .. } = files;
    let quoted = |text: &str| toml::Value::String(text.to_owned());
    let through: Vec<String> = through.iter().map(|address| quoted(address).to_string()).collect();
    let mut tls_text = String::new();
    let mut text = format!(
        "name = \"{name}\"\nlisten = \"{listen}\"\ndata = \"{name}\"\n\n[cluster]\nname = {}\nsecret = {}\nreplicas = {}\n\n\
         [join]\nthrough = [{}]\naddress = \"{address}\"\n",
        quoted(&founder.cluster.name),
        quoted(&String::from_utf8_lossy(founder.cluster.secret.bytes())),
        founder.cluster.replicas,
        through.join(", "),
    );
    let tls = &founder.tls;
    if tls.is_on() {
        let [ca, certificate, key] = [&tls.ca, &tls.certificate, &tls.key].map(|path| quoted(&path.to_string_lossy()));
        tls_text = format!("\n[tls]\nca = {ca}\ncertificate = {certificate}\nkey = {key}\n");
    }
    match replaces {
        Some(replaces) => text += &format!("replaces = {}\n", quoted(replaces)),
        None => text += &format!("zone = \"{zone}\"\n"),
    }
    Ok(text + &tls_text)
}

fn file_text(files: &NodeFiles, ring: &[NodeFiles], setup: &Setup, secret: &str) -> String {
    let NodeFiles { name, listen, .. } = files;
    let maker = if setup.is_proxied { "testkit" } else { "dev" };
    // Each worker has its own connections, and one process holds the file descriptors of all proxies.
    let workers = if files.region.is_some() { "workers = 1\n" } else { "" };
    let mut text = format!(
        "# Made by `quorate {maker}`. `quorate config default` explains every key.\n\
         name = \"{name}\"\nlisten = \"{listen}\"\ndata = \"{name}\"\n{workers}\n\
         [cluster]\nname = \"{maker}\"\nsecret = \"{secret}\"\nreplicas = {}\nversion = {}\nmembers = [\n",
        setup.replicas.unwrap_or(REPLICAS_DEFAULT),
        ClusterVersion::NEWEST.0,
    );
    for (NodeFiles { name, address, .. }, zone) in ring.iter().zip(ZONES.iter().cycle()) {
        let _ = writeln!(text, "  {{ name = \"{name}\", address = \"{address}\", zone = \"{zone}\", weight = 100 }},");
    }
    text.push_str("]\n");
    if setup.is_encrypted {
        let _ = write!(
            text,
            "\n[tls]\nca = \"{CERTIFICATES}/ca.crt\"\ncertificate = \"{CERTIFICATES}/node.crt\"\nkey = \"{CERTIFICATES}/node.key\"\n"
        );
    }
    text
}

pub(super) fn secret() -> Result<String, CommandError> {
    let mut bytes = [0; SECRET_BYTES];
    getrandom::fill(&mut bytes).map_err(|error| {
        CommandError::failed(format!("can't get random numbers from the operating system: {error}"))
    })?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use daemon::config::Source;

    use super::{super::ports::alone, Directory, Setup, claim};

    #[test]
    fn the_claim_on_a_removed_directory_does_not_block_a_new_one() {
        // The temporary directory may be a tmpfs, which never reuses inode numbers.
        let program = std::env::current_exe().unwrap();
        let mut claims = Vec::new();
        for _ in 0..20 {
            let folder = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
            claims.push(claim(folder.path()).unwrap());
            assert!(claim(folder.path()).is_err());
        }
    }

    #[test]
    fn what_is_made_is_a_valid_configuration_and_is_found_again() {
        let _alone = alone();
        let folder = tempfile::tempdir().unwrap();
        let setup = Setup { nodes: Some(4), directory: Some(folder.path().join("new")), ..Setup::default() };
        let made = Directory::prepare(&setup).unwrap();
        let configs: Vec<_> =
            made.nodes.iter().map(|node| Source::defaults().file(&node.configuration).load().unwrap()).collect();
        assert!(configs.iter().all(|config| config.cluster == configs[0].cluster && config.members().len() == 4));
        assert_eq!(configs[3].name, "n4");
        assert!(configs[0].data.starts_with(folder.path().canonicalize().unwrap()));
        assert!(!configs[0].cluster.secret.is_default());
        let mode = std::fs::metadata(&made.nodes[0].configuration).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0);

        let addresses = |directory: &Directory| -> Vec<_> { directory.nodes.iter().map(|node| node.address).collect() };
        let listed = addresses(&made);
        assert!(Directory::prepare(&setup).unwrap_err().message.contains("already running"));
        drop(made);
        let again = Directory::prepare(&Setup { nodes: None, ..setup.clone() }).unwrap();
        assert_eq!(addresses(&again), listed);
        drop(again);
        assert!(
            Directory::prepare(&Setup { nodes: Some(3), ..setup.clone() }).unwrap_err().message.contains("4 nodes")
        );
        let proxied = Setup { is_proxied: true, ..setup };
        assert!(Directory::prepare(&proxied).unwrap_err().message.contains("quorate dev"));
    }

    #[test]
    fn proxies_have_addresses_of_their_own_which_last_too() {
        let _alone = alone();
        let folder = tempfile::tempdir().unwrap();
        let directory = Some(folder.path().join("new"));
        let setup = Setup { nodes: Some(2), directory, is_proxied: true, replicas: Some(2), ..Setup::default() };
        let addresses = |directory: &Directory| -> Vec<_> {
            directory.nodes.iter().flat_map(|node| [node.listen, node.address]).collect()
        };
        let made = Directory::prepare(&setup).unwrap();
        let listed = addresses(&made);
        assert_eq!(listed.iter().collect::<std::collections::BTreeSet<_>>().len(), 4);
        let config = Source::defaults().file(&made.nodes[1].configuration).load().unwrap();
        assert_eq!((config.listen, config.cluster.replicas), (listed[2], 2));
        assert_eq!(config.cluster.members[1].address, listed[3].to_string());
        drop(made);
        assert_eq!(addresses(&Directory::prepare(&setup).unwrap()), listed);
    }

    #[test]
    fn a_new_node_gets_no_number_under_which_anything_is_left() {
        let _alone = alone();
        let folder = tempfile::tempdir().unwrap();
        let setup = Setup { nodes: Some(2), directory: Some(folder.path().to_owned()), ..Setup::default() };
        let mut made = Directory::prepare(&setup).unwrap();
        assert_eq!(made.add(&[], None).unwrap().name, "n3");
        // Its process did not start: the next node takes its place.
        made.take_back();
        assert_eq!(made.add(&[], None).unwrap().name, "n3");
        drop(made);
        // Somebody removed the configuration of n3, but not its data.
        std::fs::remove_file(folder.path().join("n3.toml")).unwrap();
        std::fs::create_dir(folder.path().join("n3")).unwrap();
        let mut found = Directory::prepare(&setup).unwrap();
        assert_eq!(found.add(&[], None).unwrap().name, "n4");
        drop(found);
        let again = Directory::prepare(&Setup { nodes: None, ..setup }).unwrap();
        assert_eq!(again.nodes.iter().map(|node| &*node.name).collect::<Vec<_>>(), ["n1", "n2", "n4"]);
    }

    #[test]
    fn a_temporary_directory_goes_away() {
        let _alone = alone();
        let directory = Directory::prepare(&Setup { nodes: Some(1), ..Setup::default() }).unwrap();
        let path = directory.path().to_owned();
        assert!(path.exists() && directory.is_temporary());
        drop(directory);
        assert!(!path.exists());
    }
}
