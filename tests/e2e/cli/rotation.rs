//! Tests that certificates, the CA, tokens and the cluster secret can be rotated under load without a failed operation.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use quorate::Client;
use quorate_tests::{
    command::{Ran, ask, quorate_at, run, run_with},
    node::{Node, addresses},
    wait_until,
};

/// A cluster with TLS, its files in a folder, and an operator's token.
struct TlsCluster {
    nodes: Vec<Node>,
    folder: tempfile::TempDir,
}

impl TlsCluster {
    /// Starts nodes with TLS, and creates an operator.
    fn start(count: usize) -> Self {
        let mut guarded = Self::prepare(count);
        for number in 0..count {
            let settings = [guarded.settings(), guarded.tls_settings(number)].concat();
            guarded.start_node(number, &settings);
        }
        guarded.nodes.iter_mut().for_each(Node::wait_until_listening);
        wait_until("the nodes are connected", || guarded.run(&["status"], None).code == 0);
        let token = guarded.run(&["auth", "add", "root", "--operator"], None).expect(0);
        fs::write(guarded.path("token"), token.out).unwrap();
        guarded
    }

    /// Creates the certificates, secrets and nodes, without starting the nodes.
    fn prepare(count: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let nodes = (0..count).map(|number| Node::new(folder.path(), &format!("n{number}"))).collect();
        let guarded = Self { nodes, folder };
        guarded.certs(&["create-ca"]);
        fs::copy(guarded.path("certs/ca.crt"), guarded.path("trusted")).unwrap();
        fs::write(guarded.path("secret"), "the first secret of the cluster").unwrap();
        fs::write(guarded.path("accepted"), "").unwrap();
        guarded.nodes.iter().for_each(|node| guarded.certs(&["create-node", &node.name, "127.0.0.1"]));
        guarded
    }

    fn settings(&self) -> Vec<String> {
        let member = |node: &Node| format!("{{ name = \"{}\", address = \"{}\" }}", node.name, node.address);
        vec![
            format!("cluster.members=[{}]", self.nodes.iter().map(member).collect::<Vec<_>>().join(", ")),
            format!("cluster.secret_file={}", self.path("secret")),
            format!("cluster.accepted_secrets_file={}", self.path("accepted")),
        ]
    }

    fn tls_settings(&self, number: usize) -> Vec<String> {
        let name = &self.nodes[number].name;
        vec![
            format!("tls.ca={}", self.path("trusted")),
            format!("tls.certificate={}", self.path(&format!("certs/{name}.crt"))),
            format!("tls.key={}", self.path(&format!("certs/{name}.key"))),
        ]
    }

    fn start_node(&mut self, number: usize, settings: &[String]) {
        let arguments: Vec<&str> = settings.iter().flat_map(|setting| ["--set", setting]).collect();
        self.nodes[number].start(&arguments);
    }

    fn path(&self, file: &str) -> String {
        self.folder.path().join(file).display().to_string()
    }

    fn certs(&self, arguments: &[&str]) {
        let folder = self.path("certs");
        run(&[&["certs"], arguments, &["--dir", &folder]].concat()).expect(0);
    }

    fn run(&self, arguments: &[&str], token: Option<&str>) -> Ran {
        let mut command = quorate_at(&addresses(&self.nodes), arguments);
        command.env("QUORATE_TLS_CA", self.path("trusted"));
        // Empty is the same as not set.
        command.env("QUORATE_TOKEN_FILE", token.unwrap_or_default());
        run_with(command, b"")
    }

    /// Replaces a file atomically: it may be read at any time.
    fn replace(&self, file: &str, text: &str) {
        fs::write(self.path("new"), text).unwrap();
        fs::rename(self.path("new"), self.path(file)).unwrap();
    }

    /// The addresses of a user's connections to all nodes.
    fn connections(&self, user: &str) -> BTreeSet<String> {
        let nodes = self.as_root(&["clients", "--output", "json"]).json();
        let clients = nodes.as_array().unwrap().iter().flat_map(|node| node["clients"].as_array().unwrap());
        clients.filter(|client| client["user"] == user).map(|client| client["address"].to_string()).collect()
    }

    /// Replaces a file of secrets, and waits until every node has read it.
    fn replace_secrets(&self, file: &str, text: &str) {
        let reloads = |node: &Node| node.log().matches("secrets have changed").count();
        let before: Vec<usize> = self.nodes.iter().map(reloads).collect();
        self.replace(file, text);
        for (node, before) in self.nodes.iter().zip(before) {
            wait_until("the node has read the secrets", || reloads(node) > before);
        }
        thread::sleep(WORKERS_FOLLOW);
    }

    fn as_root(&self, arguments: &[&str]) -> Ran {
        self.run(arguments, Some(&self.path("token"))).expect(0)
    }
}

/// Writes and reads until it is dropped, and counts what fails.
struct Load {
    is_over: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    thread: Option<thread::JoinHandle<Vec<String>>>,
}

impl Load {
    fn start(endpoints: String, ca: &Path, token: &Path) -> Self {
        let (is_over, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stop, count, ca, token) = (Arc::clone(&is_over), Arc::clone(&done), ca.to_owned(), token.to_owned());
        let work = async move || {
            let builder = Client::builder().endpoints(&endpoints).tls_ca(ca).token_file(token);
            let client = builder.timeout(Duration::from_secs(20)).connect().await.unwrap();
            let (bucket, mut failed) = (client.bucket("load"), Vec::new());
            while !stop.load(Ordering::Relaxed) {
                let key = format!("k{}", count.load(Ordering::Relaxed) % 50);
                let result = async {
                    let context = bucket.get(key.clone()).await?.map(|found| found.context().clone());
                    let put = bucket.put(key.clone(), "value");
                    context.into_iter().fold(put, quorate::Put::context).await
                };
                match result.await {
                    Ok(_) => _ = count.fetch_add(1, Ordering::Relaxed),
                    Err(error) => failed.push(error.to_string()),
                }
                quorate_tests::think().await;
            }
            failed
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { is_over, done, thread: Some(thread::spawn(move || runtime.block_on(work()))) }
    }

    /// Waits until it has gone on for a while.
    fn goes_on(&self) {
        let before = self.done.load(Ordering::Relaxed);
        wait_until("the client goes on", || self.done.load(Ordering::Relaxed) > before + 20);
    }

    fn stop(mut self) -> Vec<String> {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap()
    }
}

/// Workers poll for their node's new secrets once a second, and there is no way to observe when they have them.
const WORKERS_FOLLOW: Duration = Duration::from_millis(2_500);

/// Certificates are cached for a second, so a handshake after this uses the new files.
const CERTIFICATES_CACHED: Duration = Duration::from_millis(1_100);

#[test]
fn everything_that_proves_anything_is_replaced_under_load_and_nothing_fails() {
    let cluster = TlsCluster::start(3);
    cluster.as_root(&["auth", "add", "app", "--read", "load", "--write", "load", "--no-token"]);
    let token = cluster.as_root(&["auth", "token", "app"]);
    let file = cluster.path("app");
    fs::write(&file, token.out).unwrap();
    let (trusted, folder) = (cluster.path("trusted"), cluster.path("certs"));
    let load = Load::start(addresses(&cluster.nodes), Path::new(&trusted), Path::new(&file));
    load.goes_on();

    // The token.
    let listed = cluster.as_root(&["auth", "list", "--output", "json"]).json();
    let is_app = |user: &&serde_json::Value| user["name"] == "app";
    let old = listed["users"].as_array().unwrap().iter().find(is_app).unwrap()["tokens"][0]["name"].clone();
    let with_old = cluster.connections("app");
    assert!(!with_old.is_empty());
    cluster.replace("app", cluster.as_root(&["auth", "token", "app"]).text());
    wait_until("the client has replaced its connections", || cluster.connections("app").is_disjoint(&with_old));
    cluster.as_root(&["auth", "remove-token", "app", old.as_str().unwrap()]);
    load.goes_on();

    // Rotate the CA: both are trusted while the nodes get certificates from the new one.
    let old_ca = fs::read_to_string(&trusted).unwrap();
    run(&["certs", "create-ca", "--renew", "--dir", &folder]).expect(0);
    let new_ca = fs::read_to_string(cluster.path("certs/ca.crt")).unwrap();
    cluster.replace("trusted", &format!("{old_ca}{new_ca}"));
    thread::sleep(CERTIFICATES_CACHED);
    for node in &cluster.nodes {
        run(&["certs", "create-node", &node.name, "127.0.0.1", "--renew", "--dir", &folder]).expect(0);
    }
    thread::sleep(CERTIFICATES_CACHED);
    cluster.replace("trusted", &new_ca);
    thread::sleep(CERTIFICATES_CACHED);
    cluster.as_root(&["clients", "--end-user", "app"]);
    load.goes_on();

    // The secret: first accepted, then used, then alone.
    let second = "the second secret of the cluster";
    cluster.replace_secrets("accepted", &format!("the first secret of the cluster\n{second}\n"));
    cluster.replace_secrets("secret", second);
    load.goes_on();
    cluster.replace_secrets("accepted", "");
    load.goes_on();
    let status = cluster.as_root(&["status", "--output", "json"]).text().to_owned();
    assert!(!status.contains("can't be used") && !status.contains("not running"), "{status}");
    assert_eq!(load.stop(), Vec::<String>::new());

    // A node that starts now proves the new secret, and finds its peers.
    let mut cluster = cluster;
    cluster.nodes[0].restart();
    wait_until("the node is back", || cluster.run(&["status"], Some(&cluster.path("token"))).code == 0);
}

#[test]
fn the_secret_file_alone_is_replaced_on_one_node_at_a_time_and_nothing_fails() {
    let mut cluster = TlsCluster::prepare(3);
    for number in 0..3 {
        let file = cluster.path(&format!("secret{number}"));
        fs::copy(cluster.path("secret"), &file).unwrap();
        let own = vec![cluster.settings().remove(0), format!("cluster.secret_file={file}")];
        let settings = [own, cluster.tls_settings(number)].concat();
        cluster.start_node(number, &settings);
    }
    wait_until("the nodes are connected", || cluster.run(&["status"], None).code == 0);
    let token = cluster.path("token");
    fs::write(&token, cluster.run(&["auth", "add", "root", "--operator"], None).expect(0).out).unwrap();
    let load = Load::start(addresses(&cluster.nodes), Path::new(&cluster.path("trusted")), Path::new(&token));
    let changes = |node: &Node| node.log().matches("secrets have changed").count();
    for number in 0..3 {
        assert!(cluster.nodes.iter().all(|node| changes(node) < 2), "a node uses a secret that a peer lacks");
        cluster.replace(&format!("secret{number}"), "the second secret of the cluster");
        wait_until("the node accepts the secret", || changes(&cluster.nodes[number]) > 0);
        thread::sleep(WORKERS_FOLLOW);
        load.goes_on();
    }
    wait_until("all nodes use the secret", || cluster.nodes.iter().all(|node| changes(node) == 2));
    thread::sleep(WORKERS_FOLLOW);
    load.goes_on();
    assert_eq!(load.stop(), Vec::<String>::new());
    cluster.nodes[0].restart();
    wait_until("the node is back", || cluster.run(&["status"], Some(&token)).code == 0);
}

#[test]
fn a_cluster_changes_over_to_tls_one_node_after_the_other() {
    let mut cluster = TlsCluster::prepare(2);
    let plain = |cluster: &TlsCluster, arguments: &[&str]| ask(&addresses(&cluster.nodes), arguments);
    for number in 0..2 {
        let settings = cluster.settings();
        cluster.start_node(number, &settings);
    }
    cluster.nodes.iter_mut().for_each(Node::wait_until_listening);
    for number in 0..2 {
        wait_until("the nodes are connected", || plain(&cluster, &["status"]).code == 0);
        cluster.nodes[number].stop();
        let optional = vec!["tls.optional=true".to_owned()];
        let settings = [cluster.settings(), cluster.tls_settings(number), optional].concat();
        cluster.start_node(number, &settings);
        cluster.nodes[number].wait_until_listening();
        // Enough keys that each node coordinates some of them, for which it needs the other one.
        for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            plain(&cluster, &["kv", "put", key, "value", "--level", "all", "--timeout", "1m"]).expect(0);
        }
    }
    assert_eq!(cluster.run(&["kv", "get", "a"], None).expect(0).out, b"value");
}
