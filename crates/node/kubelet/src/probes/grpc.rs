//! gRPC probes, using the standard health checking protocol.

use coracle_cri::health::v1::HealthCheckRequest;
use coracle_cri::health::v1::health_check_response::ServingStatus;
use coracle_cri::health::v1::health_client::HealthClient;
use tonic::Code;

use super::ProbeOutcome;
use super::dial::{Connection, dial};
use crate::cri::Runtime;

/// Checks the health of `service` at `host:port`.
pub(super) async fn probe(runtime: &Runtime, service: &str, host: &str, port: u16) -> ProbeOutcome {
    match dial(runtime, host, port).await {
        Ok(stream) => check(stream, service, &format!("{host}:{port}")).await,
        Err(error) => error.outcome(&format!("dial tcp {host}:{port}")),
    }
}

async fn check(stream: Box<dyn Connection>, service: &str, address: &str) -> ProbeOutcome {
    let channel = match coracle_cri::connect_over(stream).await {
        Ok(channel) => channel,
        Err(error) => {
            return ProbeOutcome::Failure(format!("timeout: failed to connect service {address:?}: {error}"));
        }
    };
    let request = HealthCheckRequest { service: service.to_owned() };
    match HealthClient::new(channel).check(request).await {
        Ok(response) => match response.get_ref().status() {
            ServingStatus::Serving => ProbeOutcome::Success,
            status => ProbeOutcome::Failure(format!(
                "service unhealthy (responded with {:?})",
                status.as_str_name()
            )),
        },
        Err(status) if status.code() == Code::Unimplemented => {
            let message = status.message();
            ProbeOutcome::Failure(format!(
                "this server does not implement the grpc health protocol: {message}"
            ))
        }
        Err(status) => {
            ProbeOutcome::Failure(format!("rpc error: code = {:?}: {}", status.code(), status.message()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_cri::health::v1::HealthCheckResponse;
    use coracle_cri::health::v1::health_server::{Health, HealthServer};
    use tonic::{Request, Response, Status};

    struct Named;

    #[tonic::async_trait]
    impl Health for Named {
        async fn check(
            &self,
            request: Request<HealthCheckRequest>,
        ) -> Result<Response<HealthCheckResponse>, Status> {
            let status = match request.get_ref().service.as_str() {
                "" => ServingStatus::Serving,
                "busy" => ServingStatus::NotServing,
                _ => return Err(Status::not_found("unknown service")),
            };
            Ok(Response::new(HealthCheckResponse { status: status.into() }))
        }
    }

    #[tokio::test]
    async fn maps_health_status_to_probe_outcome() {
        let rows = [
            ("", ProbeOutcome::Success),
            ("busy", ProbeOutcome::Failure("service unhealthy (responded with \"NOT_SERVING\")".into())),
            ("none", ProbeOutcome::Failure("rpc error: code = NotFound: unknown service".into())),
        ];
        for (service, expected) in rows {
            let (near, far) = tokio::io::duplex(4096);
            let incoming = tokio_stream::once(Ok::<_, std::io::Error>(far));
            let server = tonic::transport::Server::builder().add_service(HealthServer::new(Named));
            let server = tokio::spawn(server.serve_with_incoming(incoming));
            assert_eq!(check(Box::new(near), service, "pod:1").await, expected);
            server.abort();
        }
    }
}
