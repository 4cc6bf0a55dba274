//! The files of a backup as objects in S3, or in a compatible store.
//!
//! **Parts.** A backup splits its large files itself, so each object is one `PutObject` with its MD5. Multipart uploads
//! would need a second format for directories, and a killed writer would leave parts that no list shows.
//!
//! **Conditional writes.** No two terms use the same name, so a store need not have conditional writes. Where it has
//! them, `If-None-Match: *` also settles the race with a writer of format 3. If the reply to a successful attempt is
//! lost, the next attempt is refused. The object is then read, and counts as created if it has the same bytes.
//!
//! **Retries.** A request is repeated after a broken connection, a timeout, and the statuses that S3 documents as
//! temporary, with growing random pauses.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};
use std::{fmt, io, thread};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest, Md5};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action};
use seriatim_core::text::escape;
use ureq::http::{Method, Request, StatusCode};

use super::access::Access;
use super::{Listed, LocationError, Names, Page};

pub const SCHEME: &str = "s3://";
/// For how long a signature is valid. It also bounds how far this machine's clock may be behind the store's.
const SIGNED_FOR: Duration = Duration::from_secs(15 * 60);
const ATTEMPTS_MAX: u32 = 12;
/// No attempt begins after this time, except for the second.
const RETRIES_FOR: Duration = Duration::from_secs(30);
/// The limit of the random pause before the second attempt. It doubles for each further attempt, up to [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a store may be silent. An upload gets more time, for the bytes that are still in the socket's buffers.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const UPLOADED_BYTES_PER_SECOND_MIN: usize = 200_000;
/// The limit of a reply other than an object: 16 MiB. A page of a list has 1 000 names.
const XML_BYTES_MAX: usize = 16 << 20;
/// The codes with status 400 after which the same request may succeed.
const TEMPORARY_CODES: [&str; 3] = ["RequestTimeout", "IncompleteBody", "BadDigest"];

/// A prefix in a bucket.
pub struct Bucket {
    name: String,
    /// Empty, or a path that ends with a slash.
    prefix: String,
    /// Set up for the first request, so that a command can show its settings without credentials.
    access: OnceLock<Result<Access, String>>,
    /// Whether the store has called conditional writes not implemented. A stale value only costs a request.
    refuses_conditions: AtomicBool,
}

/// One request, which may be sent several times.
struct Call<'a> {
    /// The operation and the file, for an error.
    verb: &'static str,
    file: &'a str,
    method: Method,
    headers: Vec<(&'static str, String)>,
    body: &'a [u8],
    reply_bytes_max: usize,
}

struct Reply {
    status: StatusCode,
    /// The region of the bucket, if the store names it.
    region: Option<String>,
    body: Vec<u8>,
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{SCHEME}{}/{}", self.name, self.prefix).trim_end_matches('/'))
    }
}

impl<'a> Call<'a> {
    fn new(verb: &'static str, method: Method, file: &'a str) -> Call<'a> {
        Call { verb, file, method, headers: Vec::new(), body: &[], reply_bytes_max: XML_BYTES_MAX }
    }

    fn sign<'b>(&'b self, mut action: impl S3Action<'b>) -> String {
        for (name, value) in &self.headers {
            action.headers_mut().insert(*name, value.as_str());
        }
        action.sign(SIGNED_FOR).into()
    }
}

impl Bucket {
    /// Parses what follows [`SCHEME`].
    pub fn parse(address: &str) -> Result<Bucket, &'static str> {
        let (name, path) = address.split_once('/').unwrap_or((address, ""));
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if name.is_empty() || !name.chars().all(is_plain) || path.contains(['?', '#']) {
            return Err("write a bucket as s3://BUCKET/PATH, and give the endpoint and the credentials in the \
                        variables AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
        }
        let path = path.trim_end_matches('/');
        if !path.is_empty() && path.split('/').any(|part| ["", ".", ".."].contains(&part)) {
            return Err("the path in a bucket may have no empty part, no . and no ..: write it as in s3://BUCKET/shop");
        }
        let prefix = if path.is_empty() { String::new() } else { format!("{path}/") };
        Ok(Bucket {
            name: name.to_owned(),
            prefix,
            access: OnceLock::new(),
            refuses_conditions: AtomicBool::new(false),
        })
    }

    #[cfg(test)]
    pub fn with_access(self, access: Access) -> Bucket {
        Bucket { access: OnceLock::from(Ok(access)), ..self }
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    pub fn list_page(&self, names: Names<'_>, next: Option<&str>) -> Result<Page, LocationError> {
        let call = Call::new("list", Method::GET, "");
        let reply = self.send(&call, |bucket, credentials| {
            let mut list = bucket.list_objects_v2(Some(credentials));
            list.with_prefix(self.key(names.prefix));
            list.with_delimiter("/");
            match next {
                Some(token) => list.with_continuation_token(token),
                None if names.after.is_empty() => {}
                None => list.with_start_after(self.key(names.after)),
            }
            call.sign(list)
        })?;
        if !reply.status.is_success() {
            return Err(self.refusal(&call, &reply));
        }
        let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&reply.body))
            .map_err(|error| self.failure(&call, &format!("the reply is no list ({error}): check AWS_ENDPOINT_URL")))?;
        let mut files = Vec::new();
        for object in page.contents {
            // Some programs show a folder by an empty object with the name of the prefix.
            if let Some(name) = object.key.strip_prefix(&self.prefix).filter(|name| !name.is_empty()) {
                let written_s = object.last_modified.map_or(0, |time| time.as_second().unsigned_abs());
                let written_at = SystemTime::UNIX_EPOCH + Duration::from_secs(written_s);
                files.push(Listed { name: name.to_owned(), bytes: object.size.unwrap_or_default(), written_at });
            }
        }
        Ok(Page { files, next: page.next_continuation_token })
    }

    pub fn read(&self, name: &str, offset: u64, bytes_max: usize) -> Result<Option<Vec<u8>>, LocationError> {
        let range = format!("bytes={offset}-{}", offset + bytes_max as u64 - 1);
        let reply_bytes_max = XML_BYTES_MAX.max(bytes_max + 1);
        let call = Call { headers: vec![("range", range)], reply_bytes_max, ..Call::new("read", Method::GET, name) };
        let key = self.key(name);
        let mut reply =
            self.send(&call, |bucket, credentials| call.sign(bucket.get_object(Some(credentials), &key)))?;
        match reply.status {
            StatusCode::PARTIAL_CONTENT => Ok(Some(reply.body)),
            StatusCode::OK => {
                // A store may ignore the range, and send the whole object.
                reply.body.drain(..reply.body.len().min(offset as usize));
                reply.body.truncate(bytes_max);
                Ok(Some(reply.body))
            }
            StatusCode::RANGE_NOT_SATISFIABLE => Ok(Some(Vec::new())),
            _ if reply.element("Code") == Some("NoSuchKey") => Ok(None),
            _ => Err(self.refusal(&call, &reply)),
        }
    }

    pub fn create(&self, name: &str, content: &[u8]) -> Result<bool, LocationError> {
        let is_conditional = !self.refuses_conditions.load(Ordering::Relaxed);
        let mut call = Call { body: content, ..Call::new("write", Method::PUT, name) };
        call.headers.push(("content-md5", BASE64_STANDARD.encode(Md5::digest(content))));
        if is_conditional {
            call.headers.push(("if-none-match", "*".to_owned()));
        }
        let key = self.key(name);
        let reply = self.send(&call, |bucket, credentials| call.sign(bucket.put_object(Some(credentials), &key)))?;
        let is_unsupported =
            reply.status == StatusCode::NOT_IMPLEMENTED || reply.element("Code") == Some("NotImplemented");
        match reply.status {
            StatusCode::OK => Ok(true),
            // Older releases of MinIO answer as they would to a read.
            StatusCode::PRECONDITION_FAILED | StatusCode::NOT_MODIFIED => {
                Ok(self.read(name, 0, content.len() + 1)?.as_deref() == Some(content))
            }
            _ if is_conditional && is_unsupported => {
                self.refuses_conditions.store(true, Ordering::Relaxed);
                self.create(name, content)
            }
            _ => Err(self.refusal(&call, &reply)),
        }
    }

    pub fn remove(&self, name: &str) -> Result<(), LocationError> {
        let (call, key) = (Call::new("remove", Method::DELETE, name), self.key(name));
        let reply = self.send(&call, |bucket, credentials| call.sign(bucket.delete_object(Some(credentials), &key)))?;
        let is_gone = reply.status.is_success() || reply.element("Code") == Some("NoSuchKey");
        if is_gone { Ok(()) } else { Err(self.refusal(&call, &reply)) }
    }

    /// Sends a request until it gets a reply that is not temporary, or the attempts are used up. `sign` returns the URL.
    fn send(
        &self,
        call: &Call<'_>,
        sign: impl Fn(&rusty_s3::Bucket, &Credentials) -> String,
    ) -> Result<Reply, LocationError> {
        let access = self.access.get_or_init(|| Access::from_environment(&self.name));
        let access = access.as_ref().map_err(|why| self.failure(call, why))?;
        let began = Instant::now();
        let mut pause_max = PAUSE_FIRST;
        for attempt in 1.. {
            let credentials = (access.credentials)().map_err(|why| self.failure(call, &why))?;
            let sent = send_once(access, call, &sign(&access.bucket, &credentials));
            let is_temporary = sent.as_ref().map_or_else(may_pass, Reply::is_temporary);
            if !is_temporary || attempt == ATTEMPTS_MAX || (attempt > 1 && began.elapsed() > RETRIES_FOR) {
                // Only the origin is named, because the whole URL has the signature and the session's token.
                let origin = access.bucket.base_url().origin().ascii_serialization();
                let advice = "check AWS_ENDPOINT_URL, the network, and for a private authority AWS_CA_BUNDLE";
                return sent.map_err(|error| self.failure(call, &format!("{origin} has failed ({error}): {advice}")));
            }
            thread::sleep(pause_max.mul_f64(fastrand::f64()));
            pause_max = PAUSE_MAX.min(2 * pause_max);
        }
        unreachable!("the last attempt returns")
    }

    fn failure(&self, call: &Call<'_>, why: &str) -> LocationError {
        LocationError::Failed(format!("{} {self}/{}: {why}", call.verb, call.file))
    }

    fn refusal(&self, call: &Call<'_>, reply: &Reply) -> LocationError {
        let code = reply.element("Code").or(reply.status.canonical_reason()).unwrap_or_default();
        let used_region = self.access.get().and_then(|access| Some(access.as_ref().ok()?.bucket.region()));
        let advice = match (code, &reply.region) {
            (_, Some(region)) if Some(region.as_str()) != used_region => format!("set AWS_REGION={region}"),
            ("NoSuchBucket", _) => "create the bucket, or correct its name".to_owned(),
            _ if reply.is_temporary() => "try again when the store has recovered".to_owned(),
            _ if reply.status == StatusCode::FORBIDDEN => {
                "check the credentials, this machine's clock, and the rights to list, get, put and delete".to_owned()
            }
            _ => "check the bucket's settings and its quota, AWS_REGION and AWS_ENDPOINT_URL".to_owned(),
        };
        let message = reply.element("Message").map(|message| format!(" ({message})")).unwrap_or_default();
        let why = format!("the store answers {} {code}{message}: {advice}", reply.status.as_u16());
        self.failure(call, &escape(&why))
    }
}

fn send_once(access: &Access, call: &Call<'_>, url: &str) -> Result<Reply, ureq::Error> {
    let mut request = Request::builder().method(call.method.clone()).uri(url);
    for (name, value) in &call.headers {
        request = request.header(*name, value);
    }
    let draining = Duration::from_secs((call.body.len() / UPLOADED_BYTES_PER_SECOND_MIN) as u64);
    let (agent, silence_max) = (&access.agent, Some(SILENCE_MAX + draining));
    let mut response = match call.method {
        Method::PUT => {
            agent.run(agent.configure_request(request.body(call.body)?).timeout_per_read(silence_max).build())
        }
        _ => agent.run(agent.configure_request(request.body(())?).timeout_per_read(silence_max).build()),
    }?;
    let region = response.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
    let region = region.map(str::to_owned);
    let body = response.body_mut().with_config().limit(call.reply_bytes_max as u64).read_to_vec()?;
    Ok(Reply { status: response.status(), region, body })
}

/// Whether another attempt may succeed. A certificate that is not trusted arrives as invalid data.
fn may_pass(error: &ureq::Error) -> bool {
    match error {
        ureq::Error::Io(error) => error.kind() != io::ErrorKind::InvalidData,
        ureq::Error::Http(_) | ureq::Error::BodyExceedsLimit(_) | ureq::Error::Rustls(_) => false,
        _ => true,
    }
}

impl Reply {
    /// The text of an element in the XML of an error.
    fn element(&self, name: &str) -> Option<&str> {
        let text = str::from_utf8(&self.body).ok().filter(|_| !self.status.is_success())?;
        Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
    }

    fn is_temporary(&self) -> bool {
        // 409 says that another conditional write of the object is under way.
        matches!(self.status.as_u16(), 408 | 409 | 429 | 500 | 502 | 503 | 504)
            || self.element("Code").is_some_and(|code| TEMPORARY_CODES.contains(&code))
    }
}
