//! Routes the streaming RPCs to their services.
//!
//! tonic's generated servers would do the same, but they also instantiate every unary RPC of a service, which `unary` already serves.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::routing::any;
use tonic::server::Grpc;
use tower::service_fn;

use super::unary::Services;
use crate::codec::SizedCodec;
use crate::pb::etcdserverpb::kv_server::Kv;
use crate::pb::etcdserverpb::lease_server::Lease;
use crate::pb::etcdserverpb::maintenance_server::Maintenance;
use crate::pb::v3electionpb::election_server::Election;

/// Adds the streaming RPCs to `router`, except Watch, which is a service of its own.
pub(super) fn add(router: Router, services: &Services, bytes_max: usize) -> Router {
    macro_rules! stream {
        ($kind:ident, $service:ident.$method:ident) => {{
            let service = Arc::clone(&services.$service);
            any(move |request: Request| async move {
                let method = service_fn(move |request| {
                    let service = Arc::clone(&service);
                    async move { service.$method(request).await }
                });
                let mut grpc =
                    Grpc::new(SizedCodec::default()).max_decoding_message_size(bytes_max);
                grpc.$kind(method, request).await
            })
        }};
    }
    router
        .route(
            "/etcdserverpb.KV/RangeStream",
            stream!(server_streaming, front.range_stream),
        )
        .route(
            "/etcdserverpb.Lease/LeaseKeepAlive",
            stream!(streaming, front.lease_keep_alive),
        )
        .route(
            "/etcdserverpb.Maintenance/Snapshot",
            stream!(server_streaming, front.snapshot),
        )
        .route(
            "/v3electionpb.Election/Observe",
            stream!(server_streaming, recipes.observe),
        )
}
