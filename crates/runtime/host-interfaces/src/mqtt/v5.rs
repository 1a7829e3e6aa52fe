//! The part of MQTT 5 that the outbox uses, because only that version lets a broker report a rejected message.
//!
//! A connection's state machine is that of MQTT 3.1.1. This module translates the packets of a QoS 1 publisher.

use std::io;

use bytes::BytesMut;
use rumqttc::v5::mqttbytes::{QoS, v5};
use rumqttc::{Packet, PubAck};

use super::connection::Limits;
use super::decoder::Frame;

/// The packet types that a broker sends to a publisher (MQTT 5, section 2.1.2).
const CONNACK: u8 = 2;
const PUBACK: u8 = 4;
const PINGRESP: u8 = 13;
const DISCONNECT: u8 = 14;

/// A reason code of at least this value is a failure (section 2.4).
const FAILURE_MIN: u8 = 0x80;
const NOT_AUTHORIZED: u8 = 0x87;
const TOPIC_NAME_INVALID: u8 = 0x90;
pub(super) const PACKET_TOO_LARGE: u8 = 0x95;
/// Unlike the other failures, this one does not depend on the message.
const QUOTA_EXCEEDED: u8 = 0x97;

/// Encodes a packet.
pub(super) fn encode(packet: Packet, bytes: &mut BytesMut) -> io::Result<()> {
    let packet = match packet {
        Packet::Connect(connect) => {
            let login = connect.login.map(|login| v5::Login::new(login.username, login.password));
            let connect = v5::Connect {
                keep_alive: connect.keep_alive,
                client_id: connect.client_id,
                clean_start: connect.clean_session,
                properties: None,
            };
            v5::Packet::Connect(connect, None, login)
        }
        Packet::Publish(message) => {
            let publish = v5::Publish::new(message.topic, QoS::AtLeastOnce, message.payload, None);
            v5::Packet::Publish(v5::Publish { pkid: message.pkid, ..publish })
        }
        Packet::PingReq => v5::Packet::PingReq(v5::PingReq),
        _ => return Err(io::Error::other("unexpected packet")),
    };
    packet.write(bytes, None).map(drop).map_err(io::Error::other)
}

/// Decodes one complete packet. Fails with [`io::ErrorKind::Unsupported`] if the broker does not support MQTT 5.
pub(super) fn decode(mut packet: BytesMut) -> io::Result<Frame> {
    match packet.first().map(|byte| byte >> 4) {
        Some(CONNACK) => match v5::Packet::read(&mut packet, None) {
            Ok(v5::Packet::ConnAck(response)) => accepted(response),
            _ => Err(io::ErrorKind::Unsupported.into()),
        },
        Some(PUBACK) => acknowledgment(&packet),
        Some(PINGRESP) => Ok(Frame::Response(Packet::PingResp)),
        Some(DISCONNECT) => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the broker")),
        _ => Err(io::Error::other("unexpected packet")),
    }
}

/// Describes the reason code of a rejected message.
pub(super) fn describe(reason: u8) -> String {
    match reason {
        NOT_AUTHORIZED => "not authorized".to_owned(),
        TOPIC_NAME_INVALID => "invalid topic name".to_owned(),
        PACKET_TOO_LARGE => "too large".to_owned(),
        other => format!("reason code {other:#04x}"),
    }
}

fn accepted(response: v5::ConnAck) -> io::Result<Frame> {
    match response.code {
        v5::ConnectReturnCode::Success => {}
        v5::ConnectReturnCode::UnsupportedProtocolVersion | v5::ConnectReturnCode::RefusedProtocolVersion => {
            return Err(io::ErrorKind::Unsupported.into());
        }
        code => return Err(io::Error::other(format!("the broker rejected the client: {code:?}"))),
    }

    let mut limits = Limits::default();
    if let Some(properties) = response.properties {
        limits.in_flight = properties.receive_max.unwrap_or(u16::MAX).clamp(1, limits.in_flight);
        limits.packet_bytes = properties.max_packet_size.map_or(usize::MAX, |bytes| bytes as usize);
        limits.keep_alive_seconds = properties.server_keep_alive;
    }
    Ok(Frame::Accepted(limits))
}

/// rumqttc fails on reason codes that the specification does not list for this packet, but which Mosquitto sends.
fn acknowledgment(packet: &[u8]) -> io::Result<Frame> {
    // The type is followed by a length, whose last byte has no continuation bit.
    let mut body = packet.iter().copied().skip(1).skip_while(|byte| byte & 0x80 != 0).skip(1);
    let Some((high, low)) = body.next().zip(body.next()) else {
        return Err(io::Error::other("malformed acknowledgment"));
    };

    let id = u16::from_be_bytes([high, low]);
    match body.next().unwrap_or(0) {
        QUOTA_EXCEEDED => Err(io::Error::other("the broker's quota is exceeded")),
        reason @ FAILURE_MIN.. => Ok(Frame::Rejected(Rejection { id, reason })),
        _ => Ok(Frame::Response(Packet::PubAck(PubAck::new(id)))),
    }
}

/// A message that the broker does not accept.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rejection {
    /// The packet identifier.
    pub(super) id: u16,
    pub(super) reason: u8,
}
