//! Node tags, and the filters of `partisan ctl members`.

use std::fs;

use partisan_test_features::socket_dir;
use serde_json::Value;

use crate::support::program::{Process, errors};

fn names(node: &Process, filter: &[&str]) -> Vec<String> {
    let output = node.ctl(&[&["members", "--json"], filter].concat());
    let answer = serde_json::from_slice(&output.stdout);
    let answer: Value = answer.unwrap_or_else(|_| panic!("{}", errors(&output)));
    let members = answer["members"].as_array().unwrap().iter();
    members.map(|member| member["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn members_are_filtered_by_tags_that_can_change_at_runtime() {
    let directory = socket_dir();
    let settings = directory.path().join("b.toml");
    fs::write(&settings, "tags = ['role=db', 'ssd']\n").unwrap();
    let mut a = Process::start(directory.path(), "a", &["--tag", "role=web"]);
    let settings_flag = ["--config", settings.to_str().unwrap(), "--join", &a.address()];
    let mut b = Process::start(directory.path(), "b", &settings_flag);
    a.await_answer(&["members"], "connected  role=db, ssd");
    assert_eq!(names(&a, &["--tag", "role=db"]), ["b@127.0.0.1"]);
    assert_eq!(names(&a, &["--tag", "role=*"]).len(), 2);
    assert_eq!(names(&a, &["--tag", "role=*", "--tag", "ssd"]), ["b@127.0.0.1"]);
    assert_eq!(names(&a, &["--state", "self"]), ["a@127.0.0.1"]);
    assert_eq!(names(&a, &["--name", "b"]), ["b@127.0.0.1"]);
    assert_eq!(names(&a, &["--name", "*@127.*", "--state", "disconnected"]), [""; 0]);

    let changed = b.ctl(&["tags", "--set", "role=cache", "--remove", "ssd"]);
    assert_eq!(String::from_utf8_lossy(&changed.stdout), "role=cache\n");
    assert_eq!(names(&a, &["--tag", "role=cache"]), ["b@127.0.0.1"]);
    assert_eq!(b.ctl(&["tags", "--remove", "hdd"]).status.code(), Some(3));

    fs::write(&settings, "tags = ['role=backup']\n").unwrap();
    b.signal("HUP");
    b.await_line("new tags");
    assert_eq!(names(&a, &["--tag", "role=backup"]), ["b@127.0.0.1"]);
    a.type_line("tags --set zone=eu");
    a.await_answer(&["tags"], "role=web\nzone=eu");
}
