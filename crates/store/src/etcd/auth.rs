//! The `Auth` service. Every call is rejected: access is controlled by client certificates.

use tonic::{Request, Response, Status, async_trait};

use super::pb::etcdserverpb::{self as pb, auth_server::Auth as Service};

/// The error message of every call.
const UNSUPPORTED: &str = "users and roles are not supported: clients are authenticated by their TLS certificate, use client certificates";

pub(super) struct AuthService;

macro_rules! refuse {
    ($($method:ident: $request:ident -> $response:ident;)+) => {
        #[async_trait]
        impl Service for AuthService {
            $(async fn $method(
                &self,
                _: Request<pb::$request>,
            ) -> Result<Response<pb::$response>, Status> {
                Err(Status::unimplemented(UNSUPPORTED))
            })+
        }
    };
}

refuse! {
    auth_enable: AuthEnableRequest -> AuthEnableResponse;
    auth_disable: AuthDisableRequest -> AuthDisableResponse;
    auth_status: AuthStatusRequest -> AuthStatusResponse;
    authenticate: AuthenticateRequest -> AuthenticateResponse;
    user_add: AuthUserAddRequest -> AuthUserAddResponse;
    user_get: AuthUserGetRequest -> AuthUserGetResponse;
    user_list: AuthUserListRequest -> AuthUserListResponse;
    user_delete: AuthUserDeleteRequest -> AuthUserDeleteResponse;
    user_change_password: AuthUserChangePasswordRequest -> AuthUserChangePasswordResponse;
    user_grant_role: AuthUserGrantRoleRequest -> AuthUserGrantRoleResponse;
    user_revoke_role: AuthUserRevokeRoleRequest -> AuthUserRevokeRoleResponse;
    role_add: AuthRoleAddRequest -> AuthRoleAddResponse;
    role_get: AuthRoleGetRequest -> AuthRoleGetResponse;
    role_list: AuthRoleListRequest -> AuthRoleListResponse;
    role_delete: AuthRoleDeleteRequest -> AuthRoleDeleteResponse;
    role_grant_permission: AuthRoleGrantPermissionRequest -> AuthRoleGrantPermissionResponse;
    role_revoke_permission: AuthRoleRevokePermissionRequest -> AuthRoleRevokePermissionResponse;
}
