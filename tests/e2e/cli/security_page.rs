//! Runs the commands of the security guide verbatim on three simulated machines. Each is a network namespace with the
//! address that the guide gives it.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use quorate_tests::skip;

/// A script that creates the machines, with private folders in place of `/etc` and `/var/lib`, and a way to run a
/// command on the first one.
const STAGE: &str = r#"
set -eu
mount -t tmpfs tmpfs /run; mkdir -p /run/netns "$folder/etc" "$folder/lib"
mkdir -p /etc/quorate /var/lib/quorate 2>/dev/null || true
mount --bind "$folder/etc" /etc/quorate; mount --bind "$folder/lib" /var/lib/quorate
ip link add switch type bridge; ip link set switch up
for machine in 1 2 3; do
  ip netns add m$machine
  ip link add port$machine type veth peer name eth0 netns m$machine; ip link set port$machine master switch up
  ip netns exec m$machine sh -c "ip link set lo up; ip address add 10.0.0.$machine/24 dev eth0; ip link set eth0 up"
done
quorate() {
  case $1 in auth|bucket|clients|kv|ring|status) set -- "$@" --timeout 60s;; esac
  ip netns exec m1 "$binary" "$@"
}
serve() { ip netns exec m$1 "$binary" "${@:2}" --set workers=1 --set shards=1 --until-stdin-closes < "$folder/stdin" 2>"$folder/$1.log" & }
mkfifo "$folder/stdin"; exec 9<>"$folder/stdin"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; tail -n 5 "$folder"/?.log >&2' EXIT
fails() { if "$@" 2>refused; then echo "not refused: $*"; exit 1; fi; }
until_so() { for _ in $(seq 600); do if eval "$1"; then return; fi; sleep 0.1; done; echo "never so: $1"; exit 1; }
"#;

/// A script that then checks the guarantees that the guide states.
const PROMISES: &str = r#"
test "$(quorate kv get ann --bucket carts --level quorum --endpoints 10.0.0.3:7601)" = bread
fails quorate kv get ann --bucket carts --token-file /dev/null; grep -q "requires authentication" refused
fails quorate kv put k v --token-file /etc/quorate/shop.token; grep -q "auth grant shop --write default" refused
fails env -u QUORATE_TLS_CA ip netns exec m1 "$binary" status --endpoints 10.0.0.1:7601; grep -q "insecure=true" refused
fails env -u QUORATE_TLS_CA -u QUORATE_TOKEN_FILE ip netns exec m1 "$binary" status --endpoints 10.0.0.1:7601
grep -q "only encrypted" refused
fails quorate status --endpoints quorates://10.0.0.1:7601 --tls-ca /etc/quorate/certs/n1.crt
grep -q "not signed by a CA" refused
quorate certs create-client visitor --dir /etc/quorate/certs >/dev/null
quorate auth add visitor --read carts --no-token >/dev/null
visit() { env -u QUORATE_TOKEN_FILE ip netns exec m1 "$binary" kv get ann --bucket carts --tls-certificate /etc/quorate/certs/visitor.crt --tls-key /etc/quorate/certs/visitor.key; }
until_so 'visit >/dev/null 2>&1'
quorate clients | grep -q "root .*yes"
quorate bucket create orders --level quorum >/dev/null
until_so 'quorate ring history | grep "committed by root" >/dev/null'
shop() { quorate "$@" --token-file /etc/quorate/shop.token; }
quorate ring stage bucket shop-carts --level all >/dev/null
fails shop bucket set shop-carts --level one; grep -q "are staged" refused
$(quorate ring plan | grep -o "quorate ring commit --epoch [0-9]* --plan [0-9a-f]*") >/dev/null
until_so 'shop bucket set shop-carts --level one >/dev/null 2>&1'
quorate ring plan > plan || true; fails grep shop-carts plan
shop bucket list > own 2>/dev/null; test "$(awk 'NR > 2 { printf "%s ", $1 }' own)" = "carts shop-carts shop-orders "
quorate bucket limit shop-orders --stored 1MB >/dev/null
until_so 'shop bucket describe shop-orders | grep "quorum.* stored" >/dev/null'
fails shop bucket limit shop-orders --stored 0; grep -q "only operators" refused
fails shop bucket create shop-more --level all --stored 1GB; grep -q "only operators" refused
fails shop bucket drop orders --yes; grep -q "may not administer bucket orders" refused
shop auth grant visitor --read shop-orders | grep "visitor .*read shop-orders" >/dev/null
shop bucket drop shop-orders --yes >/dev/null
until_so 'shop bucket describe shop-orders | grep "available.* stored" >/dev/null'
until_so 'quorate ring history | grep "committed by shop" >/dev/null'
until_so 'grep -h audit ?.log | grep "visitor: grant read shop-orders.*shop" >/dev/null'
until_so 'grep -h audit ?.log | grep visitor | grep "root.*10\.0\.0\.1:" >/dev/null'
until_so 'grep -h audit ?.log | grep refused | grep "shop.*10\.0\.0\.1:" >/dev/null'
if [ -n "$python" ]; then
  ip netns exec m2 "$python" -c "import quorate
with quorate.connect('$QUORATE_ENDPOINTS', tls_ca='$QUORATE_TLS_CA', token_file='/etc/quorate/shop.token') as db:
    db.bucket('carts', level='all').put('python', 'tea')"
  test "$(quorate kv get python --bucket carts)" = tea
fi
if [ -n "$package" ]; then
  ip netns exec m3 node --input-type=module -e "const { Client } = await import('$package/dist/index.js');
    const db = await Client.connect({ endpoints: '$QUORATE_ENDPOINTS', tlsCa: '$QUORATE_TLS_CA', tokenFile: '/etc/quorate/shop.token' });
    await db.bucket('carts', { level: 'all' }).put('node', 'milk');
    await db.close();"
  test "$(quorate kv get node --bucket carts)" = milk
fi
quorate certs create-node n2 10.0.0.2 --dir /etc/quorate/certs --renew --valid 10d >/dev/null
until_so 'quorate status 2>&1 | grep "certificate expires in 9 day" >/dev/null'
"#;

/// The commands and the file of the page's first part, as a script.
fn script(page: &str) -> String {
    let part =
        page.split("## A cluster with TLS and users").nth(1).and_then(|rest| rest.split("\n## ").next()).unwrap();
    let mut script = String::new();
    for block in part.split("```").skip(1).step_by(2) {
        if let Some(file) = block.strip_prefix("toml\n") {
            // The other machines have the same with their own name and address.
            for node in 1..=3 {
                let file = file.replacen("\"n1\"", &format!("\"n{node}\""), 1);
                let file = file.replacen("listen = \"10.0.0.1", &format!("listen = \"10.0.0.{node}"), 1);
                let file = file
                    .replace("certs/n1.", &format!("certs/n{node}."))
                    .replace("quorate/n1\"", &format!("quorate/n{node}\""));
                script += &format!("cat > /etc/quorate/n{node}.toml <<'END'\n{file}END\n");
            }
            continue;
        }
        for line in block.lines().filter_map(|line| line.strip_prefix("$ ")) {
            match line.strip_prefix("quorate serve --config /etc/quorate/n") {
                Some(rest) => {
                    let node = &rest[..1];
                    script += &format!("serve {node} serve --config /etc/quorate/n{node}.toml\n");
                }
                // The nodes need a moment until they serve.
                None if line.starts_with("quorate auth add root") => {
                    script += &format!(
                        "until_so 'quorate status --secret-file /etc/quorate/secret >/dev/null 2>&1'\n{line}\n"
                    );
                }
                None => script += &format!("{line}\n"),
            }
        }
    }
    script
}

#[test]
fn the_page_on_security_makes_a_cluster_with_tls_and_users() {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/security.md")).unwrap();
    let can = Command::new("unshare")
        .args(["-rmn", "sh", "-c", "ip link add switch type bridge && mount -t tmpfs t /run"])
        .output();
    if !can.is_ok_and(|output| output.status.success()) {
        return skip("the page on security: no network namespaces on this machine");
    }
    let folder = tempfile::tempdir().unwrap();
    let script = format!("{STAGE}cd \"$folder\"\n{}{PROMISES}", script(&page));
    assert!(script.matches("\nquorate ").count() >= 10, "{script}");
    let mut command = Command::new("unshare");
    command
        .args(["-rmn", "bash", "-c", &script])
        .env("binary", quorate_tests::command::binary())
        .env("folder", folder.path());
    for (name, variable) in [("python", "QUORATE_PYTHON"), ("package", "QUORATE_NODE_PACKAGE")] {
        let client = std::env::var_os(variable).unwrap_or_default();
        if client.is_empty() {
            skip(&format!("a client in the cluster of the page on security: {variable} is not set"));
        }
        command.env(name, client);
    }
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(name);
    }
    let output = command.stdin(Stdio::null()).output().unwrap();
    let (said, log) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{said}\n{log}");
}
