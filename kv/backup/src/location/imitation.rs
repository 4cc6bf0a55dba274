//! A store on loopback with the worst habits that a backup has to bear: it has no conditional writes, lists in an order
//! of its own, and may carry an upload out long after the upload has failed.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use rusty_s3::{Credentials, UrlStyle};
use ureq::Agent;

use super::Location;
use super::access::Access;
use super::bucket::Bucket;

pub struct Imitation {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub struct State {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// The next upload whose name starts so fails, and goes into `in_doubt`.
    pub delays: Option<&'static str>,
    pub in_doubt: Vec<(String, Vec<u8>)>,
    /// Whether a list is in the order of the names, and not in the opposite one.
    pub lists_in_order: bool,
    /// The objects whose names start so are listed as much newer than all others.
    pub newest: Option<&'static str>,
    pub page_size: usize,
    pub lists: usize,
}

impl Imitation {
    pub fn start() -> Imitation {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, state) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(State::default())));
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                thread::spawn(move || serve(&connection, &state));
            }
        });
        state.lock().unwrap().page_size = 5;
        Imitation { address, state }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn land_uploads(&self) {
        let State { objects, in_doubt, .. } = &mut *self.state();
        assert!(!in_doubt.is_empty(), "no upload is in doubt");
        objects.extend(in_doubt.drain(..));
    }

    /// The whole bucket, reached without any variable of the environment.
    pub fn location(&self) -> Location {
        let endpoint = format!("http://{}", self.address).parse().unwrap();
        let access = Access {
            bucket: rusty_s3::Bucket::new(endpoint, UrlStyle::Path, "backups", "us-east-1").unwrap(),
            agent: Agent::config_builder().proxy(None).http_status_as_error(false).build().new_agent(),
            credentials: || Ok(Credentials::new("tester", "not-a-secret")),
        };
        Location::Bucket(Arc::new(Bucket::parse("backups").unwrap().with_access(access)))
    }
}

fn serve(mut connection: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(connection);
    loop {
        let lines = (&mut reader).lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let Some((method, target)) = head.first().and_then(|line| line.split_once(" /backups/")) else { return Ok(()) };
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let mut body = vec![0; header("content-length: ").map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body)?;
        let (name, query) = target.split_once('?').unwrap();
        let (status, reply) = match header("if-none-match: ") {
            Some(_) => (501, Vec::new()),
            None => state.lock().unwrap().answer(method, name, query, body),
        };
        let head = format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n", reply.len());
        connection.write_all(&[head.as_bytes(), &reply].concat())?;
    }
}

impl State {
    fn answer(&mut self, method: &str, name: &str, query: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        match method {
            "PUT" if self.delays.take_if(|start| name.starts_with(*start)).is_some() => {
                self.in_doubt.push((name.to_owned(), body));
                return (400, Vec::new());
            }
            "PUT" => drop(self.objects.insert(name.to_owned(), body)),
            "DELETE" => drop(self.objects.remove(name)),
            _ if name.is_empty() => return (200, self.list(query).into_bytes()),
            _ => {
                let missing = || (404, b"<Error><Code>NoSuchKey</Code></Error>".to_vec());
                return self.objects.get(name).map_or_else(missing, |content| (200, content.clone()));
            }
        }
        (200, Vec::new())
    }

    fn list(&mut self, query: &str) -> String {
        self.lists += 1;
        let value = |name: &str| query.split(['&', ' ']).find_map(|pair| pair.strip_prefix(name));
        let (prefix, after) = (value("prefix=").unwrap_or(""), value("continuation-token=").or(value("start-after=")));
        let is_after = |name: &str| after.is_none_or(|after| name != after && (name > after) == self.lists_in_order);
        let mut found =
            Vec::from_iter(self.objects.iter().filter(|(name, _)| name.starts_with(prefix) && is_after(name)));
        if !self.lists_in_order {
            found.reverse();
        }
        let is_cut = found.len() > self.page_size;
        found.truncate(self.page_size);
        let mut xml = format!("<IsTruncated>{is_cut}</IsTruncated>");
        if let Some((last, _)) = found.last().filter(|_| is_cut) {
            xml += &format!("<NextContinuationToken>{last}</NextContinuationToken>");
        }
        for (name, content) in found {
            let is_newest = self.newest.is_some_and(|prefix| name.starts_with(prefix));
            let modified = format!("<LastModified>{}-01-01T00:00:00Z</LastModified>", 2020 + u32::from(is_newest));
            xml += &format!("<Contents><Key>{name}</Key><Size>{}</Size>{modified}</Contents>", content.len());
        }
        format!("<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{xml}</ListBucketResult>")
    }
}
