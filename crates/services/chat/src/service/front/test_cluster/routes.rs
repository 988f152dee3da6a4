//! Builds test clients' requests and decodes the responses.

use bytes::Bytes;

use crate::proto::{
    ErrorCode, Group, Login, Message, MessagesRequest, MessagesResponse, Route, User, group, message,
    messages_request, route, user,
};

pub(in crate::service::front) const PASSWORD: &str = "open sesame";

pub(in crate::service::front) fn registration(name: &str, login: Option<Login>) -> Route {
    Route { login, ..user_route(name, Some(PASSWORD), user::Action::Register) }
}

pub(in crate::service::front) fn access(name: &str, password: &str, login: Option<Login>) -> Route {
    Route { login, ..user_route(name, Some(password), user::Action::Access) }
}

pub(in crate::service::front) fn user_route(
    name: &str,
    password: Option<&str>,
    action: user::Action,
) -> Route {
    let user = User {
        uname: name.to_owned(),
        email: None,
        password: password.map(str::to_owned),
        recent_active_time: None,
        action: action.into(),
    };
    Route { path: route::Path::User.into(), payload: Some(route::Payload::User(user)), ..Route::default() }
}

/// A `Login` whose client instance is derived from `name`.
pub(in crate::service::front) fn login(name: &str) -> Login {
    let mut client = [b'.'; 16];
    client[..name.len()].copy_from_slice(name.as_bytes());
    Login { client: Some(Bytes::copy_from_slice(&client)), ..Login::default() }
}

pub(in crate::service::front) fn post(to: &str, text: &str, number: Option<u64>) -> Route {
    posting(message::Type::Single, to, text, number)
}

pub(in crate::service::front) fn post_group(to: &str, text: &str) -> Route {
    posting(message::Type::Group, to, text, None)
}

fn posting(kind: message::Type, to: &str, text: &str, number: Option<u64>) -> Route {
    let message = Message {
        r#type: kind.into(),
        sender_id: "whoever".to_owned(),
        payload: text.to_owned(),
        receiver_id: to.to_owned(),
        timestamp: "noon".to_owned(),
        action: message::Action::Post.into(),
        number,
        ..Message::default()
    };
    let payload = Some(route::Payload::Message(message));
    Route { path: route::Path::Message.into(), payload, ..Route::default() }
}

/// A request about the group `name`. An empty `user` stands for the sender.
pub(in crate::service::front) fn group_change(action: group::Action, name: &str, user: &str) -> Route {
    let group = Group { gname: name.into(), gid: None, action: action.into(), username: Some(user.into()) };
    Route { path: route::Path::Group.into(), payload: Some(route::Payload::Group(group)), ..Route::default() }
}

/// The invitations among these pushes, each as "GROUP by INVITER".
pub(in crate::service::front) fn invitations_of(pushes: Vec<Route>) -> Vec<String> {
    let invitations = pushes.into_iter().filter_map(|push| match push.payload? {
        route::Payload::Group(group) => Some(format!("{} by {}", group.gname, group.username())),
        _ => None,
    });
    invitations.collect()
}

pub(in crate::service::front) fn messages_request(kind: messages_request::Type, id: &str) -> Route {
    let request = MessagesRequest { r#type: kind.into(), id: id.to_owned() };
    let payload = Some(route::Payload::MessagesRequest(request));
    Route { path: route::Path::MessagesRequest.into(), payload, ..Route::default() }
}

/// A response's error code, or `ErrorCode::None` if the payload is not a `Response`.
pub(in crate::service::front) fn code(route: &Route) -> ErrorCode {
    match &route.payload {
        Some(route::Payload::Response(response)) => {
            let code = response.error_code.unwrap_or_default();
            assert_eq!(response.success(), code == 0, "{route:?}");
            ErrorCode::try_from(code).expect("a code")
        }
        _ => ErrorCode::None,
    }
}

pub(in crate::service::front) fn messages_of(route: Route) -> Vec<Message> {
    match route.payload {
        Some(route::Payload::MessagesResponse(MessagesResponse { messages, .. })) => messages,
        _ => Vec::new(),
    }
}
