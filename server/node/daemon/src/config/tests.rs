//! Tests for loading the configuration from files, environment variables and flags, and for its error messages.

use std::{env, fs, os::unix::fs::PermissionsExt, path::Path};

use dynamo::layout::{ConflictRule, Level};
use server::config::{Config, LogFormat};

use super::{Source, default_file};

fn load(file: impl AsRef<[u8]>) -> Result<Config, Vec<String>> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("quorate.toml");
    fs::write(&path, file).unwrap();
    let loaded = Source::defaults().file(&path).load().map_err(|error| error.errors);
    loaded.map(|config| {
        // The path is relative to the file. Strip the directory, which is irrelevant to most tests.
        let data = config.data.strip_prefix(directory.path()).unwrap_or(&config.data).to_owned();
        Config { data, ..config }
    })
}

#[track_caller]
fn refused(file: &str, expected: &[&str]) {
    let errors = load(file).expect_err(file);
    for part in expected {
        assert!(errors.iter().any(|error| error.contains(part)), "{part} is missing from {errors:#?}");
    }
}

#[test]
fn the_printed_default_file_is_the_default_configuration() {
    assert_eq!(load(default_file()), Ok(Config::default()));
}

#[test]
fn a_file_may_be_saved_as_editors_do() {
    let text = "# Zürich\nname = 'zh'\nworkers = 3\n[cluster]\nname = 'Bank'\n";
    let expected = load(text).unwrap();
    assert_eq!((expected.name.as_str(), expected.workers), ("zh", 3));
    let marked = format!("\u{feff}{text}");
    let utf_16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    for file in [
        marked.clone().into_bytes(),
        text.replace('\n', "\r\n").into_bytes(),
        format!("\u{feff}{marked}").into_bytes(),
        utf_16(&marked, u16::to_le_bytes),
        utf_16(&marked, u16::to_be_bytes),
        utf_16(&marked.replace('\n', "\r\n"), u16::to_le_bytes),
    ] {
        assert_eq!(load(&file).as_ref(), Ok(&expected), "{}", String::from_utf8_lossy(&file));
    }
    for ambiguous in [b"name = 'zh'\n# Z\xfcrich\n".to_vec(), utf_16("name = 'zh'\n", u16::to_le_bytes)] {
        let errors = load(ambiguous).unwrap_err();
        assert!(errors[0].ends_with("save it as UTF-8"), "{errors:?}");
    }
}

#[test]
fn syntax_errors_are_told_line_by_line_without_their_values() {
    refused(
        "name = n1\nworkers = 1\nmax_bytes = 20GB\ninsecure = True\ndata = “data”\nshards: 1\n",
        &["line 1: not TOML", "line 3: ", "line 4: ", "line 5: ", "line 6: ", "curly"],
    );
    refused("name = n1\n", &["in quotes"]);
    refused("name\u{a0}= 'n1'\n", &["line 1: ", "no-break space"]);
    for secret in ["open-sesame-open-sesame", "12345678901234567", "['open-sesame']"] {
        let errors = load(format!("[cluster]\nsecret = {secret}\n")).unwrap_err();
        assert!(errors[0].contains("quoted"), "{errors:?}");
        assert!(!errors.iter().any(|error| error.contains("sesame") || error.contains("12345678")), "{errors:?}");
    }
}

#[test]
fn units_have_their_documented_values() {
    let set = |key: &str, text: &str| Source::defaults().set(key, text).load().map_err(|error| error.errors.concat());
    for (written, size) in [
        ("20GB", 20_000_000_000),
        ("512 MiB", 536_870_912),
        ("1.5g", 1_610_612_736),
        ("64k", 65_536),
        ("64kb", 64_000),
        ("5M", 5_242_880),
        ("2Gi", 2_147_483_648),
        ("1.7 GiB", 1_825_361_101),
        ("7", 7),
        ("7 bytes", 7),
        ("20_000_000_000", 20_000_000_000),
    ] {
        assert_eq!(set("cache_bytes", written).unwrap().cache_bytes, size, "{written}");
    }
    for written in ["", "GB", "20 GiG", "-5MB", "1,5GB", "0.3b", "0.5", "1e3", "99999999TB"] {
        assert!(set("cache_bytes", written).unwrap_err().contains("20GB"), "{written}");
    }
    for (written, time) in
        [("5s", 5_000), ("1.5 s", 1_500), ("250MS", 250), ("5M", 300_000), ("40", 40), ("5 Seconds", 5_000)]
    {
        assert_eq!(set("log.slow_ms", written).unwrap().log.slow_ms, time, "{written}");
    }
    assert_eq!(set("background.scrub_every_hours", "7d").unwrap().background.scrub_every_hours, 168);
    assert!(set("background.scrub_every_hours", "5m").unwrap_err().contains("whole number of hours"));
    assert!(set("log.slow_ms", "99999d").unwrap_err().contains("out of range"));
}

#[test]
fn a_log_filter_needs_a_level_or_only_targets() {
    let read = |text: &str| Source::defaults().set("log.level", text).load().map(|config| config.log.level);
    assert_eq!(read("Info, server::gossip=debug,").unwrap(), "Info,server::gossip=debug");
    for filter in ["off", "warn,audit=info", "info,capnp_rpc"] {
        assert_eq!(read(filter).unwrap(), filter);
    }
    assert_eq!(read("server=info").unwrap(), "warn,server=info", "disk errors have the target `store`");
    for wrong in ["wran", "", ",", "info,server=lots"] {
        assert!(read(wrong).unwrap_err().errors[0].contains("not a level"), "{wrong}");
    }
}

#[test]
fn a_path_starts_at_its_file_or_the_working_directory_or_home() {
    let data = |path: &str| Source::defaults().set("data", path).load().map(|config| config.data);
    assert_eq!(load("data = 'data'").unwrap().data, Path::new("data"));
    assert_eq!(data("data").unwrap(), env::current_dir().unwrap().join("data"));
    for (written, path) in [("\"/srv/data\"", "/srv/data"), ("/srv/data ", "/srv/data"), ("/srv/a$1", "/srv/a$1")] {
        assert_eq!(data(written).unwrap(), Path::new(path));
    }
    assert_eq!(data("~/quorate").ok(), env::var_os("HOME").map(|home| Path::new(&home).join("quorate")));
    for path in ["~ann/quorate", "$HOME/quorate", "/srv/${HOST}/quorate", "file:///srv/quorate"] {
        assert!(data(path).unwrap_err().errors[0].contains("absolute path"), "{path}");
    }
}

#[test]
fn a_later_source_can_clear_a_setting() {
    let source = Source::defaults().set("http.listen", "127.0.0.1:7680").set("join.through", "a:1, b:2");
    assert_eq!(source.load().unwrap().join.through, ["a:1", "b:2"]);
    let config = source.set("http.listen", "").set("join.through", "").load().unwrap();
    assert_eq!((config.http.listen, config.join.through), (None, Vec::new()));
    let source = Source::defaults().set("cluster.secret_file", "/nonexistent");
    assert!(source.load().is_err());
    assert!(source.set("cluster.secret", "0123456789abcdef").load().is_ok());
}

#[test]
fn what_a_node_finds_out_itself_is_no_setting() {
    refused("memory = 1\ncompact_at_startup = true\n", &["memory: no such key", "compact_at_startup: no such key"]);
    assert!(Config::default().cluster.secret.is_default());
}

#[test]
fn a_section_may_be_empty() {
    assert_eq!(load("[log]\n[gossip]\n# enabled = false\n[buckets]\n").unwrap(), load("").unwrap());
    refused("[loggin]\n", &["loggin: no such key"]);
    refused("gossip = false\n", &["gossip: this is a section; write [gossip], followed by enabled, "]);
}

#[test]
fn a_key_in_the_wrong_place_is_told_its_own() {
    refused(
        "replicas = 3\nport = 7601\n[cluster]\nlisten = '127.0.0.1:1'\n[deadline]\ndefault_ms = 5\n[log]\nLevel = 'info'\n[server]\nname = 'a'\n",
        &[
            "replicas: no such key; did you mean cluster.replicas? `replicas` belongs under [cluster]",
            "port: no such key; did you mean listen?",
            "cluster.listen: no such key; did you mean listen? It belongs before the first [section]",
            "deadline.default_ms: no such key; did you mean deadlines.default_ms?",
            "log.Level: no such key; did you mean log.level?",
            "server.name: no such key; did you mean name?",
        ],
    );
}

#[test]
fn sizes_times_and_truths_are_read_as_people_write_them() {
    let config = load(
        "max_bytes = '20GB'\nvalue_bytes_max = '1 MiB'\ninsecure = 'yes'\nworkers = '2'\n[deadlines]\ndefault_ms = '5s'\n\
         [background]\nscrub_every_hours = '2d'\n[log]\nlevel = 'WARNING'\nformat = 'JSON'\n",
    )
    .unwrap();
    assert_eq!(
        (config.max_bytes, config.value_bytes_max, config.insecure, config.workers),
        (20_000_000_000, 1 << 20, true, 2)
    );
    assert_eq!((config.deadlines.default_ms, config.background.scrub_every_hours), (5_000, 48));
    assert_eq!((config.log.level.as_str(), config.log.format), ("warn", LogFormat::Json));
    refused(
        "max_bytes = 20\n[log]\nlevel = 'loud'\n",
        &["max_bytes: 20 bytes is too small", "\"loud\" is not a level"],
    );
}

#[test]
fn addresses_of_other_servers_are_refused() {
    refused(
        "listen = 'localhost'\n[join]\nthrough = ['redis://cache:6379']\naddress = 'http://a:1'\n",
        &["listen: expected an IP address and port", "redis:// is not a Quorate scheme", "http://"],
    );
    assert_eq!(load("[join]\nthrough = 'tcp://10.0.0.1:7601'\n").unwrap().join.through, ["10.0.0.1:7601"]);
}

#[test]
fn variables_that_a_platform_sets_are_no_settings() {
    let variables = [
        ("QUORATE_PORT", "tcp://10.0.0.9:7601"),
        ("QUORATE_SERVICE_HOST", "10.0.0.9"),
        ("QUORATE_SERVICE_PORT", "7601"),
        ("QUORATE_SERVICE_PORT_KV", "7601"),
        ("QUORATE_PORT_7601_TCP", "tcp://10.0.0.9:7601"),
        ("QUORATE_PORT_7601_TCP_ADDR", "10.0.0.9"),
        ("QUORATE_N1_PORT_7601_UDP_PROTO", "udp"),
        ("QUORATE_NAME", "/web/quorate"),
        ("QUORATE_ENV_PATH", "/usr/bin"),
    ];
    let source = Source::defaults().environment(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
    assert_eq!(source.misspelt_variables(), Vec::<String>::new());
    assert_eq!(source.load().unwrap().name, Config::default().name);
    let meant = Source::defaults().environment([("QUORATE_PORT".to_owned(), "7602".to_owned())]).misspelt_variables();
    assert!(meant[0].contains("did you mean QUORATE_LISTEN?"), "{meant:?}");
}

#[test]
fn every_example_in_the_default_file_is_valid_once_uncommented() {
    let uncommented: String = default_file()
        .lines()
        .map(|line| match line.strip_prefix('#') {
            Some(rest) if !rest.starts_with("! ") && !rest.starts_with(" A") && is_example(rest) => format!("{rest}\n"),
            _ => format!("{line}\n"),
        })
        .collect();
    let uncommented = uncommented.replace("\"...\"", "\"sixteen-or-more-characters\"");
    let names_a_file = |line: &&str| line.starts_with("secret_file") || line.starts_with("accepted_secrets_file");
    let without_files: String =
        uncommented.lines().filter(|line| !names_a_file(line)).map(|line| format!("{line}\n")).collect();
    let config = load(without_files).unwrap();
    assert_eq!(config.cluster.members.len(), 2);
    assert_eq!(config.buckets.len(), 1);
}

/// Examples follow their `#` at once or after indentation inside a list; explanations follow after exactly one space.
fn is_example(rest: &str) -> bool {
    !rest.starts_with(' ') || rest.starts_with("  ")
}

#[test]
fn a_conflict_rule_has_the_spellings_of_the_command() {
    for rule in ["lww", "LWW", "last-writer-wins", "Last-Writer-Wins"] {
        let config = load(format!("[buckets]\ncarts = {{ conflict_rule = '{rule}' }}\n")).unwrap();
        assert_eq!(config.buckets["carts"].conflict_rule, ConflictRule::LastWriterWins);
    }
}

#[test]
fn a_file_sets_members_and_buckets() {
    let config = load(
        "name = 'b'\n[cluster]\nname = 'shop'\nsecret = '0123456789abcdef'\n\
         members = [{ name = 'b', address = 'h:2', zone = 'z', weight = '7' }, { name = 'a', address = 'h:1' }]\n\
         [buckets]\ncarts = { level = 'all', w = 2, conflict_rule = 'lww' }\n[log]\nformat = 'json'\n",
    )
    .unwrap();
    let names: Vec<_> = config.members().into_iter().map(|member| member.name).collect();
    assert_eq!(names, ["a", "b"], "sorted by name, so that every node plans the same layout");
    assert_eq!(config.cluster.members[1].weight, 7);
    let carts = &config.buckets["carts"];
    assert_eq!((carts.level, carts.w, carts.conflict_rule), (Level::All, 2, ConflictRule::LastWriterWins));
    assert_eq!(config.log.format, LogFormat::Json);
}

#[test]
fn all_errors_are_told_at_once_with_their_keys() {
    let errors = load(
        "name = 'a b'\nlisen = '1.2.3.4:1'\nshards = 3\nworkers = 'many'\n[deadlines]\ndefault_ms = 0\n\
         [cluster]\nreplicas = 9\nmembers = [{ name = 'x', adress = 'h:1' }]\n[buckets]\nb = { level = 'most' }\n",
    )
    .unwrap_err();
    for expected in [
        "name: must be 1 to 64",
        "lisen: no such key; did you mean listen?",
        "shards: 3 is not a power of two",
        "workers: expected an integer",
        "deadlines.default_ms: must be 1 to",
        "cluster.replicas: must be 1 to 7",
        "cluster.members: unknown field `adress`, expected one of `name`, `address`",
        "unknown variant `most`, expected one of `one`, `available`, `quorum`, `all` in `buckets.b.level`",
    ] {
        assert!(errors.iter().any(|error| error.contains(expected)), "{expected} is missing from {errors:#?}");
    }
}

#[test]
fn variables_override_the_file_and_flags_override_variables() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("quorate.toml");
    fs::write(&path, "name = 'file'\nworkers = 1\nshards = 1\n").unwrap();
    let variables = [("QUORATE_NAME", "variable"), ("QUORATE_WORKERS", "2"), ("QUORATE_DEADLINES_DEFAULT_MS", "77")];
    let config = Source::defaults()
        .file(&path)
        .environment(variables.map(|(name, value)| (name.to_owned(), value.to_owned())))
        .set("name", "flag")
        .load()
        .unwrap();
    assert_eq!((config.name.as_str(), config.workers, config.shards), ("flag", 2, 1));
    assert_eq!(config.deadlines.default_ms, 77);
}

#[test]
fn an_open_address_needs_consent() {
    let errors = load("listen = '0.0.0.0:7601'").unwrap_err();
    assert!(errors[0].contains("insecure = true"), "{errors:?}");
    assert!(load("listen = '0.0.0.0:7601'\ninsecure = true").is_ok());
}

#[test]
fn only_a_flag_founds_a_ring_on_the_network() {
    assert!(load("join.found = true").unwrap().join.found);
    assert!(!load("listen = '0.0.0.0:7601'\ninsecure = true\njoin.found = true").unwrap().join.found);
    let source = Source::defaults().set("listen", "0.0.0.0:7601").set("insecure", "true");
    assert!(source.set("join.found", "true").load().unwrap().join.found);
}

#[test]
fn a_node_on_the_network_needs_a_private_secret() {
    refused("listen = '0.0.0.0:7601'\n[tls]\nca = 'a'\ncertificate = 'b'\nkey = 'c'", &["public default secret"]);
    let file = tempfile::NamedTempFile::new_in("/tmp").unwrap();
    fs::write(&file, "a secret that is long enough").unwrap();
    let config = format!("listen = '0.0.0.0:7601'\ninsecure = true\ncluster.secret_file = {:?}", file.path());
    assert!(load(&config).is_ok());
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    refused(&config, &["chmod o-r"]);
}

#[test]
fn a_node_on_the_network_refuses_misspelt_variables_that_protect_its_data() {
    let source = Source::defaults().set("listen", "0.0.0.0:7601").set("insecure", "true");
    let load = |name: &str| source.clone().environment([(name.to_owned(), "1".to_owned())]).load();
    for name in ["QUORATE_DATA_DIR", "QUORATE_CLUSTER_SECRETFILE", "QUORATE_TLS_KEYS"] {
        assert!(load(name).unwrap_err().errors[0].contains("rename it to"), "{name}");
    }
    for name in ["QUORATE_DATA", "QUORATE_PORT", "QUORATE_NODE", "QUORATE_TOKEN_FILE"] {
        assert!(load(name).is_ok(), "{name}");
    }
}

#[test]
fn http_hosts_are_bare_names() {
    for hosts in ["['DB.example.com', 'b.example']", "'db.example.com, b.example'"] {
        assert_eq!(load(format!("http.hosts = {hosts}")).unwrap().http.hosts, ["db.example.com", "b.example"]);
    }
    for wrong in ["https://db.example.com", "db.example.com:7680", "*.example.com"] {
        refused(&format!("http.hosts = ['{wrong}']"), &["without a scheme, port or wildcard"]);
    }
}

#[test]
fn a_secret_is_read_from_its_file_and_never_printed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("secret");
    fs::write(&path, "0123456789abcdef\n").unwrap();
    let config = Source::defaults().set("cluster.secret_file", path.to_str().unwrap()).load().unwrap();
    assert_eq!(config.cluster.secret.bytes(), b"0123456789abcdef");
    assert!(!format!("{config:?}").contains("0123456789abcdef"));
    let errors = load("[cluster]\nsecret = \"open-sesame-open-sesame\" \"twice\"\n").unwrap_err();
    assert!(!format!("{errors:?}").contains("sesame"), "{errors:?}");
}

#[test]
fn quotes_and_marks_are_part_of_a_secret_as_they_always_were() {
    let taken = |source: Source| {
        let mut notes = Vec::new();
        let config = source.load_with(&mut notes).unwrap();
        (String::from_utf8(config.cluster.secret.bytes().to_vec()).unwrap(), notes.join("; "))
    };
    let plain = ("0123456789abcdef".to_owned(), String::new());
    let variable =
        |text: &str| taken(Source::defaults().environment([("QUORATE_CLUSTER_SECRET".to_owned(), text.to_owned())]));
    assert_eq!(variable(&plain.0), plain);
    let (secret, notes) = variable("\"0123456789abcdef\"");
    assert_eq!(secret, "\"0123456789abcdef\"");
    assert!(notes.contains("quotes are part of the secret") && !notes.contains(&plain.0), "{notes}");

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("secret");
    let file = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        taken(Source::defaults().set("cluster.secret_file", path.to_str().unwrap()))
    };
    let marked = "\u{feff}0123456789abcdef\r\n";
    let (secret, notes) = file(marked.as_bytes());
    assert_eq!(secret, marked.trim_end());
    assert!(notes.contains("byte order mark") && !notes.contains(&plain.0), "{notes}");
    // What earlier versions could not read means what it says.
    assert_eq!(file(&marked.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()), plain);
}

#[test]
fn quotes_may_be_left_out_outside_files_even_around_digits() {
    let config = Source::defaults().set("cluster.secret", "12345678901234567").set("workers", "3").load().unwrap();
    assert_eq!((config.cluster.secret.bytes(), config.workers), (b"12345678901234567".as_slice(), 3));
    let quoted = Source::defaults().set("name", "\"a\"").set("cluster.name", "'b'").load().unwrap();
    assert_eq!((quoted.name.as_str(), quoted.cluster.name.as_str()), ("a", "b"));
    let errors = Source::defaults().set("workers", "many").load().unwrap_err().errors;
    assert!(errors[0].contains("command line: workers: expected an integer"), "{errors:?}");
}

#[test]
fn misspelt_variables_are_told_with_what_was_meant() {
    let variables = |names: &[&str]| {
        let pairs = names.iter().map(|name| ((*name).to_owned(), "1".to_owned()));
        Source::defaults().environment(pairs.collect::<Vec<_>>()).misspelt_variables()
    };
    assert_eq!(variables(&["QUORATE_WORKERS", "QUORATE_CONFIG", "QUORATE_ENDPOINTS", "PATH"]), Vec::<String>::new());
    let told = variables(&["QUORATE_LISEN", "QUORATE_ELEPHANTS_AND_CASTLES"]);
    assert!(told.iter().any(|it| it.starts_with("QUORATE_LISEN ") && it.contains("mean QUORATE_LISTEN?")), "{told:?}");
    assert!(told.iter().any(|it| it.contains("QUORATE_ELEPHANTS_AND_CASTLES is not a setting")), "{told:?}");
}
