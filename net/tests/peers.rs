//! The peer transport over real sockets, with unauthenticated connections, wrong members and network faults.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::RawFd;
use std::thread;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use seriatim_kit::Port;
use seriatim_net::{MemberId, PeerFault, PeerOptions, PeerRefusal, PeerSecret, PeerSockets, Peers};

const SEQUENCER_ID: u128 = 7 << 100;
/// Turns a hang into a failure. No test needs this long.
const LONG: Duration = Duration::from_secs(30);
/// Maximum time between two turns of a server: 50 ms.
const TURN: Duration = Duration::from_millis(50);
/// Bytes that a caller writes before its first frame: hello and proof.
const HELLO_BYTES: usize = 72 + 32;

struct Member {
    id: MemberId,
    sockets: PeerSockets,
    heard: Vec<(MemberId, Vec<u8>)>,
}

impl Member {
    fn new(id: MemberId) -> Member {
        Member::with(id, SEQUENCER_ID, None, Port::reserve().unwrap().keep().port())
    }

    fn with(id: MemberId, store: u128, secret: Option<&str>, port: u16) -> Member {
        let secret = secret.map(|secret| PeerSecret::new(secret.as_bytes()).expect("long enough"));
        let options = PeerOptions {
            secret,
            #[cfg(feature = "tls")]
            tls: None,
            #[cfg(feature = "tls")]
            accepts_both: None,
        };
        Member::by(id, store, options, port)
    }

    fn by(id: MemberId, store: u128, options: PeerOptions, port: u16) -> Member {
        let mut sockets = PeerSockets::listen(SocketAddr::from(([127, 0, 0, 1], port)), options).expect("listens");
        sockets.introduce(store, id);
        Member { id, sockets, heard: Vec::new() }
    }

    fn port(&self) -> u16 {
        self.sockets.local_addr().unwrap().port()
    }

    fn address(&self) -> (MemberId, String) {
        (self.id, format!("127.0.0.1:{}", self.port()))
    }

    fn turn(&mut self) {
        let heard = &mut self.heard;
        self.sockets.receive(&mut |from, message| heard.push((from, message)));
    }
}

/// A poller like the server's, which watches the members' descriptors for edges.
fn watch(fds: impl IntoIterator<Item = RawFd>) -> Poll {
    let poll = Poll::new().unwrap();
    for (place, fd) in fds.into_iter().enumerate() {
        poll.registry().register(&mut SourceFd(&fd), Token(place), Interest::READABLE).unwrap();
    }
    poll
}

/// Drives the members' sockets until the condition holds.
fn until<const COUNT: usize>(
    mut members: [&mut Member; COUNT],
    what: &str,
    mut is_so: impl FnMut(&mut [&mut Member; COUNT]) -> bool,
) {
    let mut poll = watch(members.iter().map(|member| member.sockets.wake_fd().unwrap()));
    let (started, mut events) = (Instant::now(), Events::with_capacity(16));
    while !is_so(&mut members) {
        assert!(started.elapsed() < LONG, "not yet: {what}");
        poll.poll(&mut events, Some(TURN)).unwrap();
        members.iter_mut().for_each(|member| member.turn());
    }
}

/// Two members that reach each other.
fn pair() -> (Member, Member) {
    let (mut one, mut two) = (Member::new(1), Member::new(2));
    one.sockets.set_members(&[two.address()]);
    two.sockets.set_members(&[one.address()]);
    connect(&mut one, &mut two);
    (one, two)
}

fn connect(one: &mut Member, two: &mut Member) {
    until([one, two], "connected", |[one, two]| one.sockets.is_connected(two.id) && two.sockets.is_connected(one.id));
}

/// Sends a message and waits for its arrival.
fn exchange(from: &mut Member, to: &mut Member, message: &[u8]) {
    assert!(from.sockets.send(to.id, message.to_vec()));
    let expected = (from.id, message.to_vec());
    until([from, to], "arrived", |[_, to]| to.heard.contains(&expected));
}

#[test]
fn member_without_a_common_version_is_refused() {
    let (mut one, mut two) = pair();
    let old = TcpListener::bind("127.0.0.1:0").unwrap();
    let old_address = (3, old.local_addr().unwrap().to_string());
    let opening = |magic: &[u8], rest| [magic, &[1, 0, 3, 0], &vec![0; rest]].concat();
    one.sockets.set_members(&[two.address(), old_address]);

    one.turn();
    let (mut called, _) = old.accept().unwrap();
    called.write_all(&opening(b"SRTC", 32)).unwrap();
    until([&mut one], "refused", |[one]| one.sockets.fault(3).is_some());
    assert_eq!(
        one.sockets.fault(3).unwrap().to_string(),
        "it supports only protocol versions 1 to 3: upgrade that member"
    );
    assert!(!one.sockets.send(3, b"a record".to_vec()));

    // The old member learns why, from the versions in the challenge.
    let mut caller = TcpStream::connect(one.address().1).unwrap();
    caller.write_all(&opening(b"SRTP", 64)).unwrap();
    caller.set_nonblocking(true).unwrap();
    let mut challenge = Vec::new();
    until([&mut one], "closed", |_| caller.read_to_end(&mut challenge).is_ok());
    assert_eq!(challenge[..8], *b"SRTC\x04\0\x04\0");
    exchange(&mut one, &mut two, b"a record");
}

/// Starts a TCP proxy to port `to`, and returns its port. `fault` affects the first connection only.
fn proxy(to: u16, fault: impl Fn(&mut Vec<u8>, usize) -> bool + Send + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for is_broken in [true, false] {
            let (mut caller, _) = listener.accept().unwrap();
            let mut called = TcpStream::connect(("127.0.0.1", to)).unwrap();
            let (mut back_from, mut back_to) = (called.try_clone().unwrap(), caller.try_clone().unwrap());
            let back = thread::spawn(move || {
                let _ = std::io::copy(&mut back_from, &mut back_to);
                let _ = back_to.shutdown(Shutdown::Both);
            });
            let (mut bytes, mut total) = (vec![0; 64 << 10], 0);
            while let Ok(count @ 1..) = caller.read(&mut bytes) {
                let mut passed = bytes[..count].to_vec();
                let goes_on = !is_broken || fault(&mut passed, total);
                total += count;
                if called.write_all(&passed).is_err() || !goes_on {
                    break;
                }
            }
            let _ = called.shutdown(Shutdown::Both);
            back.join().unwrap();
        }
    });
    port
}

#[test]
fn messages_arrive_whole_and_in_order_every_way() {
    let (mut one, mut two) = (Member::new(1), Member::new(2));
    // Host names work too.
    one.sockets.set_members(&[(2, format!("localhost:{}", two.port()))]);
    two.sockets.set_members(&[one.address()]);
    assert!(!one.sockets.send(2, b"too early".to_vec()), "there is no connection");
    connect(&mut one, &mut two);
    let messages = |from: MemberId| -> Vec<Vec<u8>> {
        (0..2000).map(|n| vec![(from + n) as u8; if n % 500 == 7 { 3 << 20 } else { n as usize }]).collect()
    };
    for (message, reply) in messages(1).into_iter().zip(messages(2)) {
        assert!(one.sockets.send(2, message) && two.sockets.send(1, reply));
    }
    until([&mut one, &mut two], "all", |[one, two]| one.heard.len() == 2000 && two.heard.len() == 2000);
    assert!(two.heard.into_iter().eq(messages(1).into_iter().map(|message| (1, message))));
    assert!(one.heard.into_iter().eq(messages(2).into_iter().map(|message| (2, message))));
    assert!(!one.sockets.send(3, b"who?".to_vec()), "unknown member");
}

#[test]
fn a_heartbeat_overtakes_an_image() {
    let (mut one, mut two) = pair();
    let image: Vec<u8> = (0..50 << 20).map(|n: u32| (n ^ n >> 11) as u8).collect();
    assert!(one.sockets.send(2, image.clone()));
    assert!(!one.sockets.send(2, image.clone()), "one at a time");
    assert!(one.sockets.send(2, b"heartbeat".to_vec()));
    until([&mut one, &mut two], "image", |[_, two]| two.heard.len() == 2);
    assert_eq!(two.heard[0], (1, b"heartbeat".to_vec()));
    assert!(two.heard[1] == (1, image));
}

#[test]
fn restarted_member_is_reconnected() {
    let (mut one, two) = pair();
    let port = two.port();
    drop(two);
    until([&mut one], "noticed", |[one]| one.sockets.fault(2).is_some());
    assert!(!one.sockets.send(2, b"lost".to_vec()));
    let mut two = Member::with(2, SEQUENCER_ID, None, port);
    two.sockets.set_members(&[one.address()]);
    connect(&mut one, &mut two);
    exchange(&mut one, &mut two, b"welcome back");
    exchange(&mut two, &mut one, b"thanks");
    one.sockets.set_members(&[]);
    assert!(!one.sockets.send(2, b"farewell".to_vec()), "it is no member any more");
    exchange(&mut two, &mut one, b"still heard");
}

#[test]
fn wrong_id_or_secret_is_refused_with_the_reason() {
    let secret = Some("a secret of this cluster");
    let (mut one, mut two) = (Member::with(1, SEQUENCER_ID, secret, 0), Member::with(2, SEQUENCER_ID, secret, 0));
    one.sockets.set_members(&[two.address()]);
    two.sockets.set_members(&[one.address()]);
    connect(&mut one, &mut two);
    let port = two.port();
    let mut refusal_of = |mut caller: Member, wanted: MemberId| {
        caller.sockets.set_members(&[(wanted, format!("127.0.0.1:{port}"))]);
        until([&mut caller, &mut two], "refused", |[caller, _]| caller.sockets.fault(wanted).is_some());
        assert!(!caller.sockets.send(wanted, b"hear me".to_vec()));
        caller.sockets.fault(wanted).unwrap()
    };
    let cases = [
        (Member::with(3, SEQUENCER_ID + 1, secret, 0), 2, PeerRefusal::Store),
        (Member::with(3, SEQUENCER_ID, secret, 0), 4, PeerRefusal::Member),
        (Member::with(3, SEQUENCER_ID, Some("a secret of another cluster"), 0), 2, PeerRefusal::Secret),
        (Member::with(3, SEQUENCER_ID, None, 0), 2, PeerRefusal::Secret),
    ];
    for (caller, wanted, refusal) in cases {
        assert_eq!(refusal_of(caller, wanted), PeerFault::Refused(refusal));
    }
    exchange(&mut one, &mut two, b"undisturbed");
    assert_eq!(two.heard.len(), 1);
}

#[test]
fn wiped_member_is_not_taken_for_its_predecessor() {
    let (mut one, two) = pair();
    let port = two.port();
    drop(two);
    // With an empty directory it has a new ID at the same address.
    let mut three = Member::with(3, SEQUENCER_ID, None, port);
    let refused = Some(PeerFault::Refused(PeerRefusal::Member));
    until([&mut one, &mut three], "refused", |[one, _]| one.sockets.fault(2) == refused);
    assert!(!one.sockets.send(2, b"you have promised".to_vec()));
    // It is accepted once it has been added under its new ID.
    one.sockets.set_members(&[three.address()]);
    three.sockets.set_members(&[one.address()]);
    connect(&mut one, &mut three);
    exchange(&mut one, &mut three, b"welcome");
    assert_eq!(three.heard.len(), 1);
}

#[test]
fn member_without_sequencer_id_refuses_as_unready() {
    let mut one = Member::new(1);
    let sockets = PeerSockets::listen(SocketAddr::from(([127, 0, 0, 1], 0)), PeerOptions::default()).unwrap();
    let mut two = Member { id: 2, sockets, heard: Vec::new() };
    one.sockets.set_members(&[two.address()]);
    until([&mut one, &mut two], "refused", |[one, _]| one.sockets.fault(2).is_some());
    assert_eq!(one.sockets.fault(2), Some(PeerFault::Refused(PeerRefusal::Unready)));
    two.sockets.introduce(SEQUENCER_ID, 2);
    until([&mut one, &mut two], "connected", |[one, _]| one.sockets.is_connected(2));
    assert_eq!(one.sockets.fault(2), None);
}

#[test]
fn unresolvable_address_is_reported() {
    let mut one = Member::new(1);
    one.sockets.set_members(&[(2, "a host without a port".to_owned())]);
    until([&mut one], "looked up", |[one]| one.sockets.fault(2).is_some());
    assert_eq!(one.sockets.fault(2), Some(PeerFault::Unresolved));
}

#[test]
fn unauthenticated_connections_are_closed_or_evicted() {
    let (mut one, mut two) = pair();
    let connect = || TcpStream::connect(("127.0.0.1", two.port())).unwrap();
    let mut loud = connect();
    loud.write_all(&[b'x'; 4096]).unwrap();
    let mut silent: Vec<TcpStream> = (0..65).map(|_| connect()).collect();
    let is_closed = |stream: &mut TcpStream| {
        stream.set_nonblocking(true).unwrap();
        !matches!(stream.read(&mut [0]), Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
    };
    until([&mut one, &mut two], "sent away", |_| is_closed(&mut loud) && is_closed(&mut silent[0]));
    exchange(&mut one, &mut two, b"undisturbed");
    assert!(!is_closed(&mut silent[64]), "the last one has time left");
}

/// Damages the third message. The first two must arrive, and the next connection must work.
fn breaks(fault: impl Fn(&mut Vec<u8>, usize) -> bool + Send + 'static) {
    let (mut one, mut two, mut three) = (Member::new(1), Member::new(2), Member::new(3));
    let port = proxy(two.port(), fault);
    one.sockets.set_members(&[(2, format!("127.0.0.1:{port}"))]);
    three.sockets.set_members(&[two.address()]);
    until([&mut one, &mut two, &mut three], "connected", |[one, _, three]| {
        one.sockets.is_connected(2) && three.sockets.is_connected(2)
    });
    for n in 0..5 {
        // Later messages may find the connection already broken.
        assert!(one.sockets.send(2, vec![n; 1000]) || n > 2, "message {n}");
    }
    until([&mut one, &mut two], "broken", |[one, _]| one.sockets.fault(2).is_some());
    until([&mut one, &mut two], "connected anew", |[one, _]| one.sockets.is_connected(2));
    exchange(&mut one, &mut two, b"whole again");
    exchange(&mut three, &mut two, b"undisturbed");
    let expected = [(1, vec![0; 1000]), (1, vec![1; 1000]), (1, b"whole again".to_vec()), (3, b"undisturbed".to_vec())];
    assert!(
        two.heard == expected,
        "{:?}",
        two.heard.iter().map(|(from, message)| (from, message.len())).collect::<Vec<_>>()
    );
}

/// A stream offset within the third message.
const THERE: usize = HELLO_BYTES + 2 * 1016 + 500;

#[test]
fn a_flipped_bit_ends_the_connection() {
    breaks(|bytes, before| {
        if let Some(byte) = THERE.checked_sub(before).and_then(|place| bytes.get_mut(place)) {
            *byte ^= 4;
        }
        true
    });
}

#[test]
fn truncated_message_is_not_delivered() {
    breaks(|bytes, before| {
        bytes.truncate(THERE.saturating_sub(before));
        before + bytes.len() < THERE
    });
}

#[test]
fn queue_for_a_non_reading_member_is_bounded() {
    let (mut one, mut two) = pair();
    let message = |n: u32| n.to_le_bytes().repeat(64 << 10);
    let sent = (0..).find(|n| !one.sockets.send(2, message(*n))).unwrap();
    // 64 MiB, and what the sockets hold.
    assert!((250..400).contains(&sent), "{sent} messages of 256 KiB");
    until([&mut one, &mut two], "the rest", |[_, two]| two.heard.len() == sent as usize);
    assert!((0..sent).zip(&two.heard).all(|(n, (_, heard))| *heard == message(n)));
    exchange(&mut one, &mut two, b"the queue has drained");
}

/// Both members run only when their descriptor wakes them, so one lost wake-up would stop them for ever.
#[test]
fn every_message_wakes_an_edge_triggered_poller() {
    const ROUNDS: u32 = 2000;
    let (one, two) = pair();
    let play = |mut member: Member, other: MemberId, opens: bool| {
        move || {
            let mut poll = watch(member.sockets.wake_fd());
            let (mut events, mut count) = (Events::with_capacity(1), 0);
            if opens {
                assert!(member.sockets.send(other, b"ping".to_vec()));
            }
            while count < ROUNDS {
                poll.poll(&mut events, Some(LONG)).unwrap();
                assert!(!events.is_empty(), "slept through message {count}");
                member.turn();
                for _ in member.heard.drain(..) {
                    count += 1;
                    assert!(member.sockets.send(other, b"pong".to_vec()));
                }
            }
            member
        }
    };
    let other = thread::spawn(play(two, 1, false));
    let one = play(one, 2, true)();
    other.join().unwrap();
    drop(one);
}

#[cfg(feature = "tls")]
mod encrypted {
    use std::path::PathBuf;

    use seriatim_net::{Identity, PeerTls};

    use super::*;

    fn file(name: &str) -> PathBuf {
        [env!("CARGO_MANIFEST_DIR"), "tests/certificates", name].iter().collect()
    }

    /// A member that shows one certificate and trusts another one.
    fn member(id: MemberId, shown: &str, trusted: &str) -> Member {
        let identity = Identity::read(&file(shown), &file("key.pem")).unwrap();
        let tls = Some(PeerTls::new(identity, &file(trusted)).unwrap());
        Member::by(id, SEQUENCER_ID, PeerOptions { tls, ..PeerOptions::default() }, 0)
    }

    #[test]
    fn messages_arrive_over_tls() {
        let (mut one, mut two) = (member(1, "first.pem", "second.pem"), member(2, "second.pem", "first.pem"));
        one.sockets.set_members(&[two.address()]);
        two.sockets.set_members(&[one.address()]);
        connect(&mut one, &mut two);
        let image: Vec<u8> = (0..20 << 20).map(|n: u32| (n ^ n >> 11) as u8).collect();
        assert!(one.sockets.send(2, image.clone()) && one.sockets.send(2, b"heartbeat".to_vec()));
        for n in 0..500 {
            assert!(two.sockets.send(1, vec![n as u8; 10 * n]));
        }
        until([&mut one, &mut two], "all", |[one, two]| one.heard.len() == 500 && two.heard.len() == 2);
        assert!(two.heard == [(1, b"heartbeat".to_vec()), (1, image)]);
        assert!((0..500).zip(&one.heard).all(|(n, (_, heard))| *heard == vec![n as u8; 10 * n]));
    }

    #[test]
    fn each_step_from_plain_text_to_tls_fits_the_next() {
        let identity = Identity::read(&file("first.pem"), &file("key.pem")).unwrap();
        let tls = Some(PeerTls::new(identity.clone(), &file("first.pem")).unwrap());
        let (plain, accepts_both) = (PeerOptions::default(), Some(identity));
        let steps = [
            plain.clone(),
            PeerOptions { accepts_both: accepts_both.clone(), ..plain.clone() },
            PeerOptions { accepts_both, tls: tls.clone(), ..plain.clone() },
            PeerOptions { tls, ..plain },
        ];
        for pair in steps.windows(2) {
            let [mut one, mut two] = [1, 2].map(|id| Member::by(id, SEQUENCER_ID, pair[id as usize - 1].clone(), 0));
            one.sockets.set_members(&[two.address()]);
            two.sockets.set_members(&[one.address()]);
            connect(&mut one, &mut two);
            exchange(&mut one, &mut two, b"a record");
            exchange(&mut two, &mut one, b"its acknowledgement");
        }
    }

    #[test]
    fn untrusted_certificate_or_plain_peer_is_refused() {
        let (mut one, mut two) = (member(1, "first.pem", "first.pem"), member(2, "second.pem", "first.pem"));
        let mut plain = Member::new(3);
        one.sockets.set_members(&[two.address(), plain.address()]);
        plain.sockets.set_members(&[two.address()]);
        until([&mut one, &mut two, &mut plain], "refused", |[one, _, plain]| {
            [one.sockets.fault(2), one.sockets.fault(3), plain.sockets.fault(2)].iter().all(Option::is_some)
        });
        assert!(matches!(one.sockets.fault(2), Some(PeerFault::Tls(_))), "{:?}", one.sockets.fault(2));
        assert!(!one.sockets.is_connected(3) && !plain.sockets.is_connected(2));
    }
}
