//! Tests that users can retrieve all their data: every conversation, and their profile.

use super::super::test_cluster::*;
use crate::proto::{ConversationsRequest, ErrorCode, History, Route, User, messages_request, route, user};

#[test]
fn conversations_with_deleted_users_of_the_same_name_are_read_by_id() {
    let mut cluster = TestCluster::new(1);
    let (ann, eve) = (cluster.user(0, "ann"), cluster.user(0, "eve"));
    for text in ["from one bob", "from another bob"] {
        let bob = cluster.user(0, "bob");
        cluster.ask(bob, post("ann", text, None));
        assert_eq!(code(&cluster.ask(bob, user_route("bob", None, user::Action::Delete))), ErrorCode::None);
    }
    let list = Route { conversations_request: Some(ConversationsRequest {}), ..Route::default() };
    let entries = cluster.ask(ann, list).conversations.expect("they were requested").entries;
    assert_eq!(entries.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>(), ["bob", "bob"]);
    let mut texts = Vec::new();
    for entry in entries {
        let id = format!("#{}", entry.conversation);
        let history = History::default();
        let request = Route { history: Some(history), ..messages_request(messages_request::Type::User, &id) };
        assert_eq!(code(&cluster.ask(eve, request.clone())), ErrorCode::NotFound, "only members may read it");
        texts.extend(messages_of(cluster.ask(ann, request)).into_iter().map(|message| message.payload));
    }
    assert_eq!(texts, ["from one bob", "from another bob"]);
}

#[test]
fn users_get_their_own_email_address_with_their_conversations() {
    let mut cluster = TestCluster::new(1);
    let ann = cluster.connect(0);
    let mut registration = registration("ann", Some(login("ann")));
    if let Some(route::Payload::User(user)) = &mut registration.payload {
        user.email = Some("ann@example.org".to_owned());
    }
    assert_eq!(code(&cluster.ask(ann, registration)), ErrorCode::None);
    let list = Route { conversations_request: Some(ConversationsRequest {}), ..Route::default() };
    let Some(route::Payload::User(User { uname, email, password, .. })) = cluster.ask(ann, list).payload
    else {
        panic!("no profile")
    };
    assert_eq!((uname.as_str(), email.as_deref(), password), ("ann", Some("ann@example.org"), None));
}
