//! Tests for the gate's checks that don't involve users.

use super::*;

/// Checks a request that didn't pass through a listener, and so has no caller information.
fn check(gate: &Gate, path: &str, call_token: Option<&str>) -> Result<Permission, Code> {
    let mut request = Request::new(());
    *request.uri_mut() = path.parse().unwrap();
    if let Some(token) = call_token {
        let headers = request.headers_mut();
        headers.insert(headers::CALL_TOKEN, token.parse().unwrap());
    }
    gate.check(&request, false).map_err(|status| status.code())
}

#[test]
fn a_request_without_a_known_caller_is_refused() {
    let (settings, ping) = (Settings::default(), "/snakepit.bridge.BridgeService/Ping");
    for (gate, path) in [
        (Gate::for_clients(&settings), ping),
        (Gate::for_peers(&settings), "/snakepit.peer.v1.Raft/Vote"),
    ] {
        for call_token in [None, Some("1-2")] {
            let result = check(&gate, path, call_token);
            assert_eq!(result, Err(Code::Unauthenticated), "{path}");
        }
        let health = check(&gate, "/grpc.health.v1.Health/Check", None);
        assert_eq!(health, Ok(Permission::Public));
    }
    let workers = Gate::for_workers(&settings);
    assert_eq!(check(&workers, ping, Some("1-2")), Ok(Permission::Read));
    assert_eq!(check(&workers, ping, None), Err(Code::PermissionDenied));
}

#[test]
fn only_own_workers_can_ask_for_all_sessions() {
    let (settings, list) = (
        Settings::default(),
        "/snakepit.cluster.v1.Cluster/ListSessions",
    );
    let with_header = |gate: &Gate, path: &str| {
        let request = Request::builder()
            .uri(path)
            .header(headers::CALL_TOKEN, "1-2");
        let request = request.header(headers::SESSIONS, "all").body(()).unwrap();
        gate.check(&request, false).map_err(|status| status.code())
    };
    let (workers, denied) = (Gate::for_workers(&settings), Err(Code::PermissionDenied));
    assert_eq!(with_header(&workers, list), Ok(Permission::List));
    assert_eq!(check(&workers, list, Some("1-2")), denied);
    assert_eq!(
        with_header(&workers, "/snakepit.cluster.v1.Cluster/ListCalls"),
        denied
    );
    let pools = "/snakepit.cluster.v1.Cluster/ListPools";
    assert_eq!(with_header(&workers, pools), Err(Code::Unimplemented));
    assert_eq!(
        check(&workers, pools, Some("1-2")),
        Err(Code::Unimplemented)
    );
    let other_value = Request::builder()
        .uri(list)
        .header(headers::CALL_TOKEN, "1-2")
        .header(headers::SESSIONS, "some");
    assert!(
        workers
            .check(&other_value.body(()).unwrap(), false)
            .is_err()
    );
    // This method needs no authentication, so only the header can cause the rejection.
    assert_eq!(
        with_header(
            &Gate::for_clients(&settings),
            "/grpc.health.v1.Health/Check"
        ),
        denied
    );
}

#[test]
fn an_offer_shows_the_verified_name() {
    let user = VerifiedUser {
        name: "ann".into(),
        ..VerifiedUser::default()
    };
    for (declared, expected) in [("", "ann"), ("root", "ann/root"), ("Zoë", "ann/Zoë")] {
        let mut metadata = MetadataMap::new();
        headers::insert_text(&mut metadata, headers::PRINCIPAL, declared);
        let mut headers = metadata.into_headers();
        set_verified_principal(&mut headers, &user);
        let principal = headers::text(&headers, headers::PRINCIPAL).unwrap();
        assert_eq!(principal.as_deref(), Some(expected));
    }
}
