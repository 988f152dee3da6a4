use super::super::model::Status;
use super::sample::{check, event, member, service};
use super::*;

fn statuses(directory: &Directory, name: &str) -> Vec<(String, Status)> {
    let instances = directory.instances(name);
    instances.map(|instance| (instance.member.name.clone(), instance.status())).collect()
}

#[test]
fn a_service_is_as_healthy_as_the_worst_of_its_checks_and_its_member() {
    let mut directory = Directory::new("a", "dc1");
    directory.set_member(member("a"));
    directory.set_service("a", "web-1", Some(service("web")));
    let status = |directory: &Directory| statuses(directory, "web")[0].1;
    assert_eq!(status(&directory), Status::Passing);
    directory.set_check("a", "one", Some(check("web-1", Status::Warning)));
    assert_eq!(status(&directory), Status::Warning);
    directory.set_check("a", "disk", Some(check("", Status::Critical)));
    assert_eq!(status(&directory), Status::Critical);
    directory.set_check("a", "disk", None);
    directory.set_check("a", "other", Some(check("db", Status::Critical)));
    assert_eq!(status(&directory), Status::Warning);
    directory.set_member(Member { state: MemberState::Failed, ..member("a") });
    assert_eq!(status(&directory), Status::Critical);
    directory.set_member(Member { state: MemberState::Left, ..member("a") });
    assert_eq!(statuses(&directory, "web"), []);
    directory.set_member(member("a"));
    assert_eq!(status(&directory), Status::Warning);
    directory.forget("a");
    assert_eq!(statuses(&directory, "web"), []);
}

#[test]
fn items_that_arrive_before_their_member_are_seen_with_it() {
    let mut directory = Directory::new("a", "dc1");
    directory.set_service("b", "web-1", Some(service("web")));
    directory.set_check("b", "one", Some(check("web-1", Status::Warning)));
    assert_eq!(directory.index(), 1);
    assert_eq!(statuses(&directory, "web"), []);
    directory.set_member(member("b"));
    assert_eq!(statuses(&directory, "web"), [("b".to_owned(), Status::Warning)]);
    // When the last service of a member without a record is removed, so is the member's entry.
    directory.set_service("c", "web-1", Some(service("web")));
    directory.set_service("c", "web-1", None);
    assert!(!directory.entries.contains_key("c"));
}

#[test]
fn an_index_grows_with_each_change_to_its_topic_and_never_decreases() {
    let mut directory = Directory::starting_at(40, "a", "dc1");
    let web = Topic::Service("web".into());
    let mut former = directory.index_of(&web);
    assert_eq!(former, 40);
    let mut is_changed = |directory: &Directory| {
        let index = directory.index_of(&web);
        assert!(index >= former, "{index} after {former}");
        std::mem::replace(&mut former, index) < index
    };
    directory.set_member(member("a"));
    directory.set_service("a", "web-1", Some(service("web")));
    assert!(is_changed(&directory), "registered");
    directory.set_service("a", "db-1", Some(service("db")));
    assert!(!is_changed(&directory), "another service");
    directory.set_service("a", "web-1", Some(service("web")));
    directory.set_member(Member { state: MemberState::Suspected, ..member("a") });
    assert!(!is_changed(&directory), "nothing that clients see");
    directory.set_check("a", "one", Some(check("web-1", Status::Passing)));
    assert!(is_changed(&directory), "its check");
    directory.set_check("a", "disk", Some(check("", Status::Passing)));
    assert!(is_changed(&directory), "a check of its member");
    directory.set_service("a", "web-1", Some(service("site")));
    assert!(is_changed(&directory), "renamed");
    directory.set_service("a", "web-2", Some(service("WEB")));
    assert!(is_changed(&directory), "the service is registered again in upper case");
    directory.forget("a");
    assert!(is_changed(&directory), "forgotten");
}

#[test]
fn the_tags_of_a_name_are_those_of_its_instances() {
    let mut directory = Directory::new("a", "dc1");
    directory.set_member(member("a"));
    let tagged = |tags: &[&str]| {
        Some(Service { tags: tags.iter().map(|&tag| tag.to_owned()).collect(), ..service("web") })
    };
    let tags = |directory: &Directory| {
        let names = directory.names().flat_map(|name| name.tags().map(str::to_owned).collect::<Vec<_>>());
        names.collect::<Vec<_>>()
    };
    directory.set_service("a", "1", tagged(&["v1", "x", "x"]));
    directory.set_service("a", "2", tagged(&["v2", "x"]));
    assert_eq!(tags(&directory), ["v1", "v2", "x"]);
    directory.set_service("a", "1", tagged(&["v3"]));
    assert_eq!(tags(&directory), ["v2", "v3", "x"]);
    directory.set_service("a", "2", None);
    assert_eq!(tags(&directory), ["v3"]);
}

#[test]
fn events_are_deduplicated_and_only_recent_ones_kept() {
    let mut directory = Directory::new("a", "dc1");
    assert!(directory.add_event(event(1, "deploy")));
    assert!(!directory.add_event(event(1, "deploy")));
    for id in 2..=EVENTS_MAX as u128 + 1 {
        assert!(directory.add_event(event(id, "deploy")));
    }
    let ids: Vec<u128> = directory.events().map(|event| event.id).collect();
    assert_eq!((ids.len(), ids[0]), (EVENTS_MAX, 2));
}

#[test]
fn event_filters_select_members() {
    let mut directory = Directory::new("web-a", "dc1");
    directory.set_member(member("web-a"));
    directory.set_service("web-a", "1", Some(Service { tags: vec!["v1".into()], ..service("shop") }));
    let filters = [
        (["", "", ""], true),
        (["^web-", "", ""], true),
        (["^db-", "", ""], false),
        (["", "shop", ""], true),
        (["", "shop", "v1$"], true),
        (["", "shop", "v2"], false),
        (["", "bank", ""], false),
        (["(", "", ""], false),
    ];
    for (id, (filters, expected)) in (1..).zip(filters) {
        let [node_filter, service_filter, tag_filter] = filters.map(str::to_owned);
        let event = Event { node_filter, service_filter, tag_filter, ..event(id, "deploy") };
        assert_eq!(directory.add_event(event), expected, "{filters:?}");
    }
    assert_eq!(directory.own_events().count(), 4);
}
