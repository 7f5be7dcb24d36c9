//! The benchmark's client for the Garage store. It calls the K2V API over HTTP/1.1 with `hyper`, and signs each request
//! as for S3. Garage's own client signs with the AWS crates, which take longer to build than everything else.

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use ring::{
    digest::{SHA256, digest},
    hmac::{self, HMAC_SHA256, Key},
};
use time::UtcDateTime;
use tokio::{net::TcpStream, sync::Mutex};

use crate::{
    BUCKET, Outcome,
    store::{Item, Slot, Store},
};

const NO_GROUPS: &str = "Garage is measured with gets and puts only";

const REGION: &str = "garage";
const SIGNED_HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";

/// The payload hash to sign. This placeholder saves the client and the server from hashing each value.
const PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// The Garage client: one connection per slot (concurrent task), spread over the nodes. Every node stores all keys.
pub(crate) struct Garage {
    connections: Vec<Connection>,
    signer: Signer,
}

struct Connection {
    host: String,
    sender: Mutex<SendRequest<Full<Bytes>>>,
}

impl Garage {
    /// Connects to `key:secret@addresses`, where the addresses are comma-separated.
    pub(crate) async fn connect(endpoint: &str, in_flight: usize) -> Outcome<Self> {
        let (access, hosts) = endpoint.split_once('@').ok_or("Garage needs a key")?;
        let (key, secret) = access.split_once(':').ok_or("Garage needs the secret of its key")?;
        let mut connections = Vec::with_capacity(in_flight);
        for host in hosts.split(',').cycle().take(in_flight) {
            let stream = TcpStream::connect(host).await?;
            stream.set_nodelay(true)?;
            let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            connections.push(Connection { host: host.to_owned(), sender: Mutex::new(sender) });
        }
        Ok(Self { connections, signer: Signer::new(key, secret, UtcDateTime::now()) })
    }

    /// Sends a signed request for a key. Each key is a separate K2V partition with one item.
    async fn call(&self, slot: Slot, method: Method, key: &[u8], body: Bytes) -> Outcome<Response<Bytes>> {
        let Connection { host, sender } = &self.connections[slot];
        let (path, query) = (format!("/{BUCKET}/{}", str::from_utf8(key)?), "sort_key=v");
        let request = Request::builder()
            .uri(format!("{path}?{query}"))
            .header(header::HOST, host)
            .header(header::ACCEPT, "application/octet-stream")
            .header(header::AUTHORIZATION, self.signer.authorization(&method, host, &path, query))
            .header("x-amz-content-sha256", PAYLOAD)
            .header("x-amz-date", &self.signer.moment)
            .method(method)
            .body(Full::new(body))?;
        let mut sender = sender.lock().await;
        sender.ready().await?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
    }
}

impl Store for Garage {
    async fn get(&self, slot: Slot, key: Bytes, mut found: impl FnMut(&[u8])) -> Outcome<()> {
        let answer = self.call(slot, Method::GET, &key, Bytes::new()).await?;
        if answer.status() != StatusCode::NOT_FOUND {
            found(&body(answer)?);
        }
        Ok(())
    }

    /// Without a causality token, which only a read would give. So Garage keeps the earlier values of the key; as they
    /// are equal, a read shows one.
    async fn put(&self, slot: Slot, key: Bytes, value: Bytes) -> Outcome<()> {
        body(self.call(slot, Method::PUT, &key, value).await?).map(drop)
    }

    async fn insert(&self, _slot: Slot, _item: Item, _value: Bytes) -> Outcome<()> {
        Err(NO_GROUPS.into())
    }

    async fn scan(&self, _slot: Slot, _start: Item, _limit: u32, _found: impl FnMut(&[u8])) -> Outcome<()> {
        Err(NO_GROUPS.into())
    }
}

fn body(answer: Response<Bytes>) -> Outcome<Bytes> {
    if !answer.status().is_success() {
        return Err(format!("{}: {}", answer.status(), String::from_utf8_lossy(answer.body())).into());
    }
    Ok(answer.into_body())
}

/// Version 4 of the signature of AWS. All requests carry the moment of connecting, which Garage accepts for a day.
struct Signer {
    key_id: String,
    moment: String,
    scope: String,
    key: Key,
}

impl Signer {
    fn new(key_id: &str, secret: &str, now: UtcDateTime) -> Self {
        let day = format!("{}{:02}{:02}", now.year(), u8::from(now.month()), now.day());
        let moment = format!("{day}T{:02}{:02}{:02}Z", now.hour(), now.minute(), now.second());
        let scope = format!("{day}/{REGION}/k2v/aws4_request");
        let key = scope.split('/').fold(Key::new(HMAC_SHA256, format!("AWS4{secret}").as_bytes()), |key, part| {
            Key::new(HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref())
        });
        Self { key_id: key_id.to_owned(), moment, scope, key }
    }

    /// For a path and a query in which nothing needs to be escaped.
    fn authorization(&self, method: &Method, host: &str, path: &str, query: &str) -> String {
        let Self { key_id, moment, scope, key } = self;
        let headers = format!("host:{host}\nx-amz-content-sha256:{PAYLOAD}\nx-amz-date:{moment}\n");
        let request = format!("{method}\n{path}\n{query}\n{headers}\n{SIGNED_HEADERS}\n{PAYLOAD}");
        let hash = hex(digest(&SHA256, request.as_bytes()).as_ref());
        let signature =
            hex(hmac::sign(key, format!("AWS4-HMAC-SHA256\n{moment}\n{scope}\n{hash}").as_bytes()).as_ref());
        format!("AWS4-HMAC-SHA256 Credential={key_id}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={signature}")
    }
}

fn hex(bytes: &[u8]) -> String {
    let digit = |number: u8| char::from(b"0123456789abcdef"[usize::from(number)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}
