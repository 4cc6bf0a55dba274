//! The gateway on real sockets.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use seriatim_net::{Server, ServerOptions, StartError, StorageKind};

use super::client::{Answer, Value, answer, call};
use super::{keys, options};
use crate::common::{Running, in_memory};

fn ask(stream: &mut TcpStream, method: &str, arguments: &[Value]) -> Answer {
    stream.write_all(&call(method, arguments)).unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut message = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut message).unwrap();
    answer(&message)
}

#[test]
fn both_protocols_share_a_server_with_any_threads() {
    for threads in [1, 3] {
        let mut server = Server::start_with_tephra(in_memory(), &options()).unwrap();
        server.set_threads(threads);
        server.always_use_workers();
        let mut streams = [(); 2].map(|()| TcpStream::connect(server.tephra_address().unwrap()).unwrap());
        let server = Running::of(server);
        let mut native = server.connect();
        for stream in &mut streams {
            let Answer::Returned(started) = ask(stream, "startShort", &[]) else { panic!() };
            let tx = Value::I64(started.number(1));
            assert_eq!(ask(stream, "canCommitOrThrow", &[tx.clone(), keys(&[&"k".repeat(600_000)])]), Answer::Void);
            assert_eq!(ask(stream, "commitOrThrow", &[tx]), Answer::Void);
            assert_eq!(native.state().read_pointer.0, started.number(1) as u64);
            native.begin();
            assert_eq!(ask(stream, "resetState", &[]), Answer::Void);
            assert_eq!(native.state().open, 0);
        }
        server.stop().unwrap();
        assert_eq!(streams[0].read(&mut [0]).unwrap(), 0, "no frame of the native protocol");
    }
}

#[test]
fn listener_beyond_loopback_needs_a_trusted_network() {
    let mut open = options();
    open.listen = SocketAddr::from(([0, 0, 0, 0], 0));
    let refused = Server::start_with_tephra(ServerOptions::new(StorageKind::Memory), &open).err();
    assert!(matches!(refused, Some(StartError::TephraNotLoopback { .. })), "{refused:?}");
    assert!(open.check(true).is_ok());
}
