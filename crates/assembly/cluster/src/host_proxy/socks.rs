//! SOCKS5 (RFC 1928) with password authentication (RFC 1929). Only the `CONNECT` command is supported.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{HANDSHAKE_TIMEOUT, Handle};

/// The first byte of a connection.
pub(super) const VERSION: u8 = 5;
const AUTHENTICATION_VERSION: u8 = 1;
const METHOD_PASSWORD: u8 = 2;
const METHOD_UNACCEPTABLE: u8 = 0xff;
const COMMAND_CONNECT: u8 = 1;
const ADDRESS_IPV4: u8 = 1;
const ADDRESS_NAME: u8 = 3;
const ADDRESS_IPV6: u8 = 4;

/// The outcome of a request.
#[derive(Clone, Copy)]
enum Reply {
    Succeeded = 0,
    NotAllowed = 2,
    HostUnreachable = 4,
    ConnectionRefused = 5,
    CommandNotSupported = 7,
    AddressTypeNotSupported = 8,
}

/// Serves a connection until either side closes it.
pub(super) async fn serve(mut client: TcpStream, proxy: &Handle) -> io::Result<()> {
    let handshake = async {
        authenticate(&mut client, proxy).await?;
        read_request(&mut client).await
    };
    let request = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await??;
    let dialed = match request {
        Ok((host, port)) => proxy.dial(&host, port).await.map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => Reply::NotAllowed,
            ErrorKind::ConnectionRefused => Reply::ConnectionRefused,
            _ => Reply::HostUnreachable,
        }),
        Err(reply) => Err(reply),
    };
    let reply = dialed.as_ref().err().copied().unwrap_or(Reply::Succeeded);
    // The bound address and port mean nothing on the host, so they are zero.
    client.write_all(&[VERSION, reply as u8, 0, ADDRESS_IPV4, 0, 0, 0, 0, 0, 0]).await?;
    let Ok(mut server) = dialed else { return Ok(()) };
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}

async fn authenticate(client: &mut TcpStream, proxy: &Handle) -> io::Result<()> {
    let denied = |reason: &str| Err(io::Error::new(ErrorKind::PermissionDenied, reason));
    let _version = client.read_u8().await?;
    if !read_counted(client).await?.contains(&METHOD_PASSWORD) {
        client.write_all(&[VERSION, METHOD_UNACCEPTABLE]).await?;
        return denied("the client offers no password");
    }
    client.write_all(&[VERSION, METHOD_PASSWORD]).await?;
    let version = client.read_u8().await?;
    let user = read_counted(client).await?;
    let password = read_counted(client).await?;
    let is_accepted = version == AUTHENTICATION_VERSION && proxy.url.accepts(&user, &password);
    client.write_all(&[AUTHENTICATION_VERSION, u8::from(!is_accepted)]).await?;
    if is_accepted { Ok(()) } else { denied("invalid credentials") }
}

/// Reads the destination's host and port.
async fn read_request(client: &mut TcpStream) -> io::Result<Result<(String, u16), Reply>> {
    let [_version, command, _reserved, address_type] = client.read_u32().await?.to_be_bytes();
    let host = match address_type {
        ADDRESS_IPV4 => Ipv4Addr::from(client.read_u32().await?).to_string(),
        ADDRESS_IPV6 => Ipv6Addr::from(client.read_u128().await?).to_string(),
        ADDRESS_NAME => String::from_utf8_lossy(&read_counted(client).await?).into_owned(),
        _ => return Ok(Err(Reply::AddressTypeNotSupported)),
    };
    let port = client.read_u16().await?;
    Ok(if command == COMMAND_CONNECT { Ok((host, port)) } else { Err(Reply::CommandNotSupported) })
}

/// Reads a length byte and that many bytes.
async fn read_counted(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; client.read_u8().await?.into()];
    client.read_exact(&mut bytes).await?;
    Ok(bytes)
}
