//! Tests for the HTTP API, as programs without a client library use it: keys and siblings (concurrent values), lists
//! and batches, errors, users and certificates, and a load balancer in front of failing nodes.

#[path = "http/data_types.rs"]
mod data_types;

use std::{
    collections::BTreeSet,
    fs,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use quorate_tests::{
    command::{quorate_at, run, run_with},
    node::{Node, addresses},
    ports::free_port,
    skip, wait_until,
};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A response, as `curl` prints it.
#[derive(Debug)]
struct Answer {
    status: u16,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

impl Answer {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    fn lines(&self) -> Vec<Value> {
        let lines = self.body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        lines.map(|line| serde_json::from_slice(line).unwrap()).collect()
    }

    #[track_caller]
    fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{self:?}");
        self
    }
}

/// Sends a request with plain `curl`.
fn curl(url: &str, arguments: &[&str]) -> Answer {
    let output = Command::new("curl")
        .args(["--silent", "--show-error", "--include", "--max-time", "60", "--http1.1"])
        .args(arguments)
        .arg(url)
        .output()
        .unwrap();
    assert!(output.status.success(), "{url} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    let end = |text: &[u8]| text.windows(4).position(|four| four == b"\r\n\r\n").unwrap();
    let mut rest = &output.stdout[..];
    // Skip any `100 Continue` responses before the final one.
    while rest.starts_with(b"HTTP/1.1 100") {
        rest = &rest[end(rest) + 4..];
    }
    let (head, body) = (String::from_utf8(rest[..end(rest)].to_vec()).unwrap(), rest[end(rest) + 4..].to_vec());
    let mut lines = head.lines();
    let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
    let headers =
        lines.filter_map(|line| line.split_once(": ")).map(|(name, value)| (name.to_owned(), value.to_owned()));
    Answer { status, headers: headers.collect(), body }
}

/// Nodes with HTTP.
struct Nodes {
    nodes: Vec<Node>,
    http: Vec<u16>,
    folder: TempDir,
}

impl Nodes {
    fn start(count: usize, settings: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let nodes = (0..count).map(|number| Node::new(folder.path(), &format!("n{number}"))).collect();
        let mut this = Self { nodes, http: (0..count).map(|_| free_port()).collect(), folder };
        (0..count).for_each(|number| this.start_node(number, settings));
        this.nodes.iter_mut().for_each(Node::wait_until_listening);
        (0..count).for_each(|number| this.wait_until_ready(number));
        this
    }

    fn start_node(&mut self, number: usize, settings: &[&str]) {
        let member = |node: &Node| format!("{{ name = \"{}\", address = \"{}\" }}", node.name, node.address);
        let members: Vec<String> = self.nodes.iter().map(member).collect();
        let members = format!("cluster.members=[{}]", members.join(", "));
        let http = format!("http.listen=127.0.0.1:{}", self.http[number]);
        let all = [members.as_str(), "cluster.version=5", http.as_str()].into_iter().chain(settings.iter().copied());
        self.nodes[number].start(&all.flat_map(|setting| ["--set", setting]).collect::<Vec<_>>());
    }

    fn wait_until_ready(&self, number: usize) {
        let url = format!("http://127.0.0.1:{}/health/ready", self.http[number]);
        let is_ready = || {
            Command::new("curl").args(["--silent", "--fail", "--output", "/dev/null", &url]).status().unwrap().success()
        };
        wait_until("the node is ready", is_ready);
    }

    fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.http[0])
    }
}

#[test]
fn items_of_a_group_are_written_listed_and_watched() {
    let nodes = Nodes::start(1, &[]);
    let group = nodes.url("/v1/buckets/views/groups/a%2Fb");
    let get = |path: &str| curl(&format!("{group}/{path}"), &[]);
    let since = get("changes?timeout=1ms").expect(200).lines()[0]["next"].as_str().unwrap().to_owned();
    curl(&format!("{group}/keys/1"), &["--request", "PUT", "--data-binary", "tea"]).expect(204);
    // Together, these are more than is read at once.
    let (file, large) = (nodes.folder.path().join("batch"), "v".repeat(200_000));
    let put =
        |key| format!("{}\n", json!({"op": "put", "bucket": "views", "group": "a/b", "key": key, "value": large}));
    fs::write(&file, ["2", "3", "4"].map(put).concat()).unwrap();
    curl(&nodes.url("/v1/batch"), &["--data-binary", &format!("@{}", file.display())]).expect(200);
    curl(&format!("{group}/keys/4"), &["--request", "DELETE", "--header", "Quorate-Session;"]).expect(204);
    assert_eq!(get("keys/1").expect(200).body, b"tea");
    curl(&nodes.url("/v1/buckets/views/keys/1"), &[]).expect(404);

    let first = get("keys?reverse&limit=2&values").expect(200).lines();
    assert_eq!(json!([first[0]["key"], first[1]["key"], first[1]["values"][0]["value"]]), json!(["3", "2", large]));
    let rest = get(&format!("keys?reverse&after={}", first[2]["next"].as_str().unwrap())).expect(200).lines();
    let item = json!({"bucket": "views", "group": "a/b", "key": "1", "siblings": 1, "value_bytes": 3});
    assert_eq!(rest, [item, json!({"next": null})]);
    assert_eq!(get("keys?start=2&end=3").expect(200).lines().len(), 2);
    get("keys?after=1").expect(400);
    let change = &get(&format!("changes?since={since}&prefix=1&limit=1")).expect(200).lines()[0];
    assert_eq!(json!([change["bucket"], change["group"], change["key"]]), json!(["views", "a/b", "1"]));
}

#[test]
fn keys_are_written_read_merged_and_deleted_with_curl() {
    let nodes = Nodes::start(1, &[]);
    let key = nodes.url("/v1/buckets/carts/keys/ann%2F%FF%20x");
    let absent = curl(&key, &[]).expect(404);
    assert_eq!(absent.header("content-type"), Some("application/problem+json"));
    assert_eq!(absent.json()["code"], "not_found");

    let stored = curl(&key, &["--request", "PUT", "--data-binary", "milk"]).expect(204);
    assert_eq!(stored.header("quorate-siblings"), Some("1"));
    let read = curl(&key, &[]).expect(200);
    assert_eq!((&read.body[..], read.header("content-type")), (&b"milk"[..], Some("application/octet-stream")));
    assert!(read.header("quorate-receipt").unwrap().starts_with("answered=(\"n0\"), need=1"));
    assert!(read.header("content-security-policy").unwrap().contains("sandbox"), "a value is never a page");
    let console = curl(&nodes.url("/"), &[]).expect(200);
    assert!(console.header("content-security-policy").unwrap().starts_with("default-src 'none'; script-src 'self';"));
    let (context, tag) = (read.header("quorate-context").unwrap(), read.header("etag").unwrap());
    assert_eq!(tag, format!("\"{context}\""));
    assert!(curl(&key, &["--header", &format!("If-None-Match: {tag}")]).expect(304).body.is_empty());
    assert_eq!(curl(&key, &["--head"]).expect(200).header("content-length"), Some("4"));

    // Two writes that knew nothing of each other.
    curl(&format!("{key}?as_sibling"), &["--request", "PUT", "--data-binary", "tea"]).expect(204);
    let both = curl(&key, &[]).expect(300);
    let values: BTreeSet<String> = both.json()["siblings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| one["value"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(values, ["milk", "tea"].map(str::to_owned).into());
    let seen = format!("Quorate-Context: {}", both.header("quorate-context").unwrap());
    curl(&key, &["--request", "PUT", "--header", &seen, "--data-binary", "milk, tea"]).expect(204);
    assert_eq!(curl(&key, &[]).expect(200).body, b"milk, tea");
    assert_eq!(
        curl(&key, &["--header", "Accept: application/json"]).expect(200).json()["siblings"][0]["value"],
        "milk, tea"
    );

    curl(&key, &["--request", "DELETE"]).expect(204);
    curl(&key, &[]).expect(404);
    curl(&format!("{key}?ttl=1h"), &["--request", "PUT", "--data-binary", "gone later"]).expect(204);
    assert!(curl(&key, &[]).expect(200).header("quorate-expires").is_some());
    curl(&format!("{key}?ttl=1s"), &["--request", "PUT", "--data-binary", "soon gone"]).expect(204);
    wait_until("the value has expired", || curl(&key, &[]).status == 404);
}

#[test]
fn conditions_hold_in_strong_buckets() {
    let nodes = Nodes::start(1, &[]);
    let key = nodes.url("/v1/buckets/names/keys/ann");
    curl(&key, &[]).expect(404);
    let create = ["bucket", "create", "names", "--conflict-rule", "strong"];
    run_with(quorate_at(&nodes.nodes[0].address, &create), b"").expect(0);
    let put =
        |condition: &str, value: &str| curl(&key, &["--request", "PUT", "--header", condition, "--data-binary", value]);
    put("If-None-Match: *", "17").expect(204);
    let taken = put("If-None-Match: *", "18").expect(412).json();
    assert_eq!((&taken["code"], &taken["maybe_applied"]), (&"conflict".into(), &false.into()));
    let tag = curl(&key, &[]).expect(200).header("etag").unwrap().to_owned();
    let unchanged = format!("If-Match: {tag}");
    put(&unchanged, "19").expect(204);
    put(&unchanged, "20").expect(412);
    curl(&key, &["--request", "DELETE", "--header", &unchanged]).expect(412);
    assert_eq!(curl(&key, &[]).expect(200).body, b"19");
    put("If-Match: *", "21").expect(501);
}

#[test]
fn what_is_wrong_is_refused_at_once_with_the_reason() {
    let nodes = Nodes::start(1, &["value_bytes_max=1000"]);
    let key = nodes.url("/v1/buckets/b/keys/k");
    let long = "x".repeat(1_001);
    let said = |answer: Answer| answer.json()["detail"].as_str().unwrap().to_owned();
    for (url, arguments, status, why) in [
        (key.clone(), vec!["--request", "PUT", "--data-binary", &long], 413, "limited to 1000 bytes"),
        (
            key.clone(),
            vec!["--request", "PUT", "--header", "Transfer-Encoding: chunked", "--data-binary", &long],
            413,
            "limited to 1000 bytes",
        ),
        (format!("{key}?levle=all"), vec![], 400, "levle"),
        (format!("{key}?level=most"), vec![], 400, "quorum"),
        (
            key.clone(),
            vec!["--request", "PUT", "--header", "If-Match: \"a\"", "--data-binary", "v"],
            501,
            "Quorate-Context",
        ),
        (
            key.clone(),
            vec!["--request", "PUT", "--header", "Content-Encoding: gzip", "--data-binary", "v"],
            415,
            "Content-Encoding",
        ),
        (
            key.clone(),
            vec!["--request", "PUT", "--header", "Quorate-Context: ?", "--data-binary", "v"],
            400,
            "Quorate-Context",
        ),
        (key.clone(), vec!["--request", "PATCH", "--data-binary", "v"], 405, "PATCH"),
        (
            key.clone(),
            vec!["--request", "PUT", "--header", "Origin: https://other.example", "--data-binary", "v"],
            403,
            "another site",
        ),
        (key.clone(), vec!["--header", "Host: other.example"], 421, "no users"),
        (nodes.url("/v1/buckets/a%20b/keys/k"), vec![], 400, "bucket"),
        (
            nodes.url("/v1/ring/commit"),
            vec!["--data-binary", "{\"epoch\": 2, \"plan\": \"x\"}"],
            400,
            "32 hexadecimal digits",
        ),
        (nodes.url("/v1/elsewhere"), vec![], 404, "/v1/openapi.json"),
    ] {
        let answer = curl(&url, &arguments).expect(status);
        assert!(said(answer).contains(why), "{url} {arguments:?}");
    }
    curl(&key, &[]).expect(404);
}

#[test]
fn changes_come_as_lines_and_a_session_as_a_header() {
    let nodes = Nodes::start(1, &[]);
    let key = nodes.url("/v1/buckets/carts/keys/ann");
    let none = curl(&nodes.url("/v1/buckets/carts/changes?timeout=10ms"), &[]).expect(200).lines();
    let since = none[0]["next"].as_str().unwrap();
    let begun = curl(&key, &["--request", "PUT", "--data-binary", "milk", "--header", "Quorate-Session;"]).expect(204);
    let token = begun.header("quorate-session").unwrap();
    assert!(token.len() > 20, "{token}");
    let session = format!("Quorate-Session: {token}");
    let read = curl(&format!("{key}?level=one"), &["--header", &session]).expect(200);
    assert_eq!((&read.body[..], read.header("quorate-session")), (&b"milk"[..], Some(token)));
    assert!(curl(&key, &[]).expect(200).header("quorate-session").is_none());
    assert!(
        curl(&nodes.url("/v1/buckets/b/keys/none"), &["--header", &session])
            .expect(404)
            .header("quorate-session")
            .is_some()
    );
    curl(&key, &["--header", "Quorate-Session: nonsense"]).expect(400);
    curl(&nodes.url("/v1/batch"), &["--data-binary", "{}", "--header", &session]).expect(400);

    let changes = nodes.url(&format!("/v1/buckets/carts/changes?limit=1&prefix=an&since={since}"));
    let changes = curl(&changes, &[]).expect(200).lines();
    assert_eq!((changes.len(), &changes[0]["key"], &changes[0]["value"]), (2, &json!("ann"), &json!("milk")));
    assert!(changes[0]["token"].is_string() && changes[1]["next"].is_string());
    let wrong = curl(&nodes.url("/v1/buckets/carts/changes?since=nonsense"), &[]).expect(400).json();
    assert_eq!(wrong["code"], "invalid_request");
}

#[test]
fn keys_are_listed_page_by_page_and_a_batch_has_a_result_for_each_line() {
    let nodes = Nodes::start(1, &[]);
    let lines: String = (0..50)
        .map(|n| format!("{}\n", json!({"op": "put", "bucket": "b", "key": format!("k{n}"), "value": "v"})))
        .collect();
    let file = nodes.folder.path().join("batch");
    // As some programs on Windows save it.
    fs::write(&file, format!("\u{feff}{}", lines.replace('\n', "\r\n"))).unwrap();
    let stored = curl(&nodes.url("/v1/batch"), &["--data-binary", &format!("@{}", file.display())]).expect(200).lines();
    assert!(stored.len() == 50 && stored.iter().all(|line| line["stored"] == true), "{stored:?}");

    let (mut found, mut after, mut pages) = (BTreeSet::new(), String::new(), 0);
    loop {
        let mut page =
            curl(&nodes.url(&format!("/v1/buckets/b/keys?limit=20&level=one{after}")), &[]).expect(200).lines();
        let last = page.pop().unwrap();
        found.extend(page.iter().map(|key| key["key"].as_str().unwrap().to_owned()));
        pages += 1;
        match last["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => break,
        }
    }
    assert_eq!((found.len(), pages), (50, 3));
    let some = curl(&nodes.url("/v1/buckets/b/keys?prefix=k4"), &[]).expect(200).lines();
    assert_eq!(some.len(), 11 + 1, "k4, k40 to k49, and the end");

    let mixed = "{\"op\":\"get\",\"bucket\":\"b\",\"key\":\"k1\"}\n\n{\"op\":\"get\"}\n{\"op\":\"delete\",\"bucket\":\"b\",\"key\":\"k1\"}";
    let results = curl(&nodes.url("/v1/batch?level=quorum"), &["--data-binary", mixed]).expect(200).lines();
    assert_eq!(
        (&results[0]["siblings"][0]["value"], &results[1]["error"]["code"]),
        (&json!("v"), &json!("invalid_request"))
    );
    assert_eq!((results.len(), &results[2]["deleted"]), (3, &json!(true)));
}

/// Every address with every method that is described, except those that are for everybody.
#[test]
fn nothing_is_served_to_a_user_without_the_right() {
    let nodes = Nodes::start(1, &["cluster.secret=0123456789abcdef"]);
    let endpoints = addresses(&nodes.nodes);
    let auth = |arguments: &[&str], token: Option<&str>| {
        let mut command = quorate_at(&endpoints, &[&["auth"], arguments].concat());
        command.envs(token.map(|token| ("QUORATE_TOKEN", token)));
        run_with(command, b"").expect(0).text().trim().to_owned()
    };
    let description = curl(&nodes.url("/v1/openapi.json"), &[]).expect(200).json();
    let root = auth(&["add", "root", "--operator"], None);
    let nobody = auth(&["add", "nobody"], Some(&root));
    let bearer = |token: &str| format!("Authorization: Bearer {token}");
    // Reading the state of the cluster is for every user.
    let for_users = ["/v1/status", "/v1/ring", "/metrics", "/v1/whoami", "/v1/load", "/v1/upgrade"];
    let mut tried = 0;
    for (path, methods) in description["paths"].as_object().unwrap() {
        if path.starts_with("/health/") {
            continue;
        }
        let url = nodes.url(&path.replace("{bucket}", "b").replace("{key}", "k").replace("{node}", "n0"));
        let url = url.replace("{group}", "g").replace("{user}", "root").replace("{token}", "00000000");
        let url = url.replace("{index}", "i");
        for method in methods.as_object().unwrap().keys().filter(|method| *method != "parameters") {
            let method = method.to_uppercase();
            let url = if method == "DELETE" && path == "/v1/buckets/{bucket}" {
                format!("{url}?confirm=b")
            } else if path.contains("/touch/") || path.contains("/expire/") {
                format!("{url}?ttl=1m")
            } else {
                url.clone()
            };
            let body = match path.as_str() {
                "/v1/ring/changes" => r#"{"change": "replicas", "count": 2}"#,
                "/v1/ring/commit" => r#"{"epoch": 2, "plan": "00000000000000000000000000000000"}"#,
                "/v1/buckets" => r#"{"bucket": "b", "properties": {"level": "all"}}"#,
                path if path.ends_with("/limits") => r#"{"operations_per_second": 1}"#,
                "/v1/buckets/{bucket}/indexes/{index}" => r#"{"fields": ["f"]}"#,
                "/v1/users" => r#"{"name": "new"}"#,
                "/v1/users/{user}" => r#"{"grant": [{"role": "read", "buckets": "*"}]}"#,
                "/v1/buckets/{bucket}" if method == "PATCH" => r#"{"level": "all"}"#,
                // Any user may check for properties that a bucket already has.
                "/v1/buckets/{bucket}" => r#"{"conflict_rule": "strong"}"#,
                "/v1/batch" => r#"{"op": "get", "bucket": "b", "key": "k"}"#,
                "/v1/transactions" => r#"[{"op": "delete", "bucket": "b", "key": "k"}]"#,
                path if path.contains("/touch/") || path.contains("/expire/") || path.contains("/increment/") => "",
                _ => "{}",
            };
            let mut request = vec!["--request", &method];
            if ["PUT", "POST", "PATCH"].contains(&&*method) {
                request.extend(["--data-binary", body]);
            }
            let stranger = curl(&url, &request);
            assert_eq!(stranger.status, 401, "{method} {path}: {stranger:?}");
            assert!(stranger.header("www-authenticate").is_some());
            let token = bearer(&nobody);
            let refused = curl(&url, &[&request[..], &["--header", &token]].concat());
            match path.as_str() {
                "/v1/batch" => assert_eq!(refused.lines()[0]["error"]["code"], "forbidden"),
                "/v1/buckets" if method == "GET" => assert_eq!((refused.status, &refused.body[..]), (200, &b"[]"[..])),
                path if for_users.contains(&path) => assert_eq!(refused.status, 200, "{refused:?}"),
                path => assert_eq!(refused.status, 403, "{method} {path}: {refused:?}"),
            }
            tried += 1;
        }
    }
    assert!(tried > 20, "{tried}");
    curl(&nodes.url("/v1/buckets/b/keys/k"), &["--header", &bearer("root.wrong")]).expect(401);
    let root = bearer(&root);
    curl(&nodes.url("/v1/buckets/b/keys/k"), &["--request", "PUT", "--header", &root, "--data-binary", "v"])
        .expect(204);
    assert!(curl(&nodes.url("/v1/clients"), &["--header", &root]).expect(200).json()[0]["clients"].is_array());
}

#[test]
fn certificates_count_over_https_and_http_2_works() {
    let folder = tempfile::tempdir().unwrap();
    let certs = folder.path().join("certs").display().to_string();
    for arguments in [&["create-ca"][..], &["create-node", "n0", "127.0.0.1"], &["create-client", "ann"]] {
        run(&[&["certs"], arguments, &["--dir", &certs]].concat()).expect(0);
    }
    let file = |name: &str| format!("{certs}/{name}");
    let settings = [("tls.ca", "ca.crt"), ("tls.certificate", "n0.crt"), ("tls.key", "n0.key")];
    let settings = settings.map(|(key, name)| format!("{key}={}", file(name)));
    let mut node = Node::new(folder.path(), "n0");
    let http = free_port();
    let listen = format!("http.listen=127.0.0.1:{http}");
    let all = settings.iter().map(String::as_str).chain([&*listen, "cluster.secret=0123456789abcdef"]);
    node.start(&all.flat_map(|setting| ["--set", setting]).collect::<Vec<_>>());
    node.wait_until_listening();
    let (ca, url) = (file("ca.crt"), format!("https://127.0.0.1:{http}/v1/buckets/carts/keys/ann"));
    wait_until("the node serves HTTP", || std::net::TcpStream::connect(("127.0.0.1", http)).is_ok());
    curl(&url, &["--cacert", &ca, "--request", "PUT", "--data-binary", "milk"]).expect(204);
    let plain = curl(&url.replace("https", "http"), &[]).expect(400);
    assert!(plain.json()["detail"].as_str().unwrap().contains("https://"));

    let auth = |arguments: &[&str]| {
        let identity = ["--tls-certificate", &file("ann.crt"), "--tls-key", &file("ann.key")].map(str::to_owned);
        let mut command = quorate_at(&node.address, &[&["auth"], arguments, &["--tls-ca", &ca]].concat());
        command.args(identity);
        run_with(command, b"").expect(0)
    };
    auth(&["add", "ann", "--operator", "--no-token"]);
    curl(&url, &["--cacert", &ca]).expect(401);
    let ann = ["--cacert", &ca, "--cert", &file("ann.crt"), "--key", &file("ann.key")].map(str::to_owned);
    let ann: Vec<&str> = ann.iter().map(String::as_str).collect();
    assert_eq!(curl(&url, &ann).expect(200).body, b"milk");
    let second = Command::new("curl")
        .args(["--silent", "--http2", "--write-out", " %{http_version}"])
        .args(&ann)
        .arg(&url)
        .output();
    assert_eq!(second.unwrap().stdout, b"milk 2");
}

/// Ends the load balancer with the test.
struct Balancer(Child);

impl Drop for Balancer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "long"]
fn behind_a_load_balancer_no_request_fails_while_a_node_is_killed_and_another_one_restarted() {
    if Command::new("haproxy").arg("-v").stdout(Stdio::null()).status().is_err() {
        skip("HTTP behind a load balancer: haproxy is not installed (Debian: apt-get install haproxy)");
        return;
    }
    let mut nodes = Nodes::start(4, &["http.leave_ms=1500"]);
    let (front, file) = (free_port(), nodes.folder.path().join("haproxy.cfg"));
    let servers: String = (0..4)
        .map(|at| format!("  server n{at} 127.0.0.1:{} check inter 200ms fall 1 rise 1\n", nodes.http[at]))
        .collect();
    let configuration = format!(
        "defaults\n  mode http\n  timeout connect 1s\n  timeout client 30s\n  timeout server 30s\n  option redispatch\n  option http-buffer-request\n  retries 3\n  \
         retry-on conn-failure empty-response 503\nfrontend f\n  bind 127.0.0.1:{front}\n  default_backend nodes\n\
         backend nodes\n  balance roundrobin\n  option httpchk GET /health/ready\n{servers}"
    );
    fs::write(&file, configuration).unwrap();
    let _balancer = Balancer(Command::new("haproxy").arg("-f").arg(&file).stderr(Stdio::null()).spawn().unwrap());
    let base = format!("http://127.0.0.1:{front}/v1/buckets/b/keys");
    wait_until("the load balancer serves", || std::net::TcpStream::connect(("127.0.0.1", front)).is_ok());
    thread::sleep(Duration::from_secs(1));

    let until = Instant::now() + Duration::from_secs(12);
    let callers: Vec<_> = (0..4)
        .map(|caller| {
            let base = base.clone();
            thread::spawn(move || {
                let mut done = 0;
                while Instant::now() < until {
                    let url = format!("{base}/{caller}-{}?level=quorum&timeout=10s", done % 50);
                    let value = format!("{done}");
                    curl(&url, &["--request", "PUT", "--data-binary", &value]).expect(204);
                    assert_eq!(curl(&url, &[]).expect(200).body, value.as_bytes());
                    done += 1;
                }
                done
            })
        })
        .collect();
    thread::sleep(Duration::from_secs(2));
    nodes.nodes[1].kill();
    thread::sleep(Duration::from_secs(3));
    nodes.start_node(1, &["http.leave_ms=1500"]);
    nodes.nodes[1].wait_until_listening();
    nodes.wait_until_ready(1);
    // Its readiness ends before it does.
    assert_eq!(nodes.nodes[2].stop().code(), Some(0));
    let done: usize = callers.into_iter().map(|caller| caller.join().unwrap()).sum();
    assert!(done > 50, "{done}");
}
