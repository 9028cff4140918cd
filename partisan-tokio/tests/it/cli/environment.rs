//! Settings from environment variables.

use std::ffi::OsString;
use std::fs;
use std::process::Stdio;

use partisan_test_features::socket_dir;
use partisan_tokio::{Settings, SettingsFile};
use toml::Value;

use crate::support::cluster_name;
use crate::support::program::{Process, errors, partisan};

type Variables = Vec<(OsString, OsString)>;

/// Converts each setting in `table` to an environment variable whose name starts with `above`.
fn variables(table: &toml::Table, above: &str, found: &mut Variables) {
    for (key, value) in table {
        let name = format!("{above}_{}", key.replace('-', "_").to_uppercase());
        let text = match value {
            Value::Table(inner) if key == "config" => {
                variables(inner, above, found);
                continue;
            }
            Value::Table(inner) => {
                variables(inner, &name, found);
                continue;
            }
            Value::Array(items) => {
                items.iter().map(|item| item.as_str().unwrap()).collect::<Vec<_>>().join(", ")
            }
            Value::String(text) => text.clone(),
            value => value.to_string(),
        };
        found.push((name.into(), text.into()));
    }
}

#[test]
fn every_key_of_the_settings_file_has_a_variable() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/partisan.toml");
    let mut all = Vec::new();
    variables(&fs::read_to_string(path).unwrap().parse().unwrap(), "PARTISAN", &mut all);
    assert!(all.len() > 100, "{}", all.len());
    let read = SettingsFile::read_with_variables(None, None, all).unwrap();
    assert_eq!(read.unknown_variables, [""; 0]);
    assert_eq!(read.settings, Settings::from_file(path).unwrap());
}

fn read(file: &str, variables: &[(&str, &str)]) -> Result<SettingsFile, String> {
    let directory = socket_dir();
    let path = directory.path().join("p.toml");
    fs::write(&path, file).unwrap();
    let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
    SettingsFile::read_with_variables(Some(&path), None, variables).map_err(|e| e.to_string())
}

#[test]
fn variables_take_precedence_over_the_file_and_keep_its_other_settings() {
    let file = "name = 'a'\nsecret_file = 's'\n[config.manager.hyparview]\nactive_size = 7\n\
                [config.channels.bulk_data]\nparallelism = 3\n";
    let set = [
        ("PARTISAN_MANAGER_HYPARVIEW_PASSIVE_SIZE", "40"),
        ("PARTISAN_CHANNELS_BULK_DATA_COMPRESSION", "lz4"),
        ("PARTISAN_CLUSTER", "5"),
        ("PARTISAN_SECRET", " 0123456789abcdef "),
        ("PARTISAN_LISTEN", ""),
        ("PARTISAN_HTTP_HOSTS", "a.example,b.example"),
        ("PARTISAN_SERVICE_HOST", "10.0.0.1"),
        ("PARTISAN_PORT", "tcp://10.0.0.1:9000"),
        ("PARTISAN_PORT_9000_TCP_PROTO", "tcp"),
        ("PARTISAN_HTTP_PORT", "9464"),
        ("PARTISAN_LISTN", "127.0.0.1:1"),
        ("PATH", "/bin"),
    ];

    let read_file = read(file, &set).unwrap();
    let same = "name = 'a'\n[config]\nsecret = '0123456789abcdef'\ncluster = '5'\n\
                [config.manager.hyparview]\nactive_size = 7\npassive_size = 40\n\
                [config.channels.bulk_data]\nparallelism = 3\ncompression = 'lz4'\n";
    assert_eq!(read_file.settings, Settings::from_toml(same).unwrap());
    assert_eq!(read_file.secret_file, None);
    assert_eq!(read_file.http_hosts, ["a.example", "b.example"]);
    assert_eq!(read_file.unknown_variables, ["PARTISAN_HTTP_PORT", "PARTISAN_LISTN"]);

    // Another manager replaces the one of the file.
    let file = file.replace("secret_file = 's'", "");
    let other = read(&file, &[("PARTISAN_MANAGER_CLIENT_SERVER_SERVERS", "3")]).unwrap();
    let same = "name = 'a'\n[config.manager.client-server]\nservers = 3\n\
                [config.channels.bulk_data]\nparallelism = 3\n";
    assert_eq!(other.settings, Settings::from_toml(same).unwrap());
}

#[test]
fn an_invalid_value_is_reported_with_the_name_of_its_variable() {
    for (name, value, expected) in [
        ("PARTISAN_TLS_ENCRYPTION", "requird", "found `requird`; write `required`"),
        ("PARTISAN_DRIVER_READ_CHUNK", "4k", "found \"4k\"; write a whole number, 0 or greater"),
        ("PARTISAN_LISTEN", "::1:9", "`::1:9` is not a valid address"),
        ("PARTISAN_DISCOVERY_EVERY", "5", "5"),
    ] {
        let error = read("name = 'a'\n", &[(name, value)]).unwrap_err();
        assert!(error.contains(&format!("{name}: ")) && error.contains(expected), "{error}");
    }
}

#[test]
fn a_node_runs_from_its_environment_alone() {
    let directory = socket_dir();
    let cluster = format!("shop-{}", cluster_name());
    let a = Process::start(directory.path(), "a", &["--cluster", &cluster]);
    let socket = directory.path().join("b.sock");
    let mut command = partisan(&["node"]);
    command
        .env("PARTISAN_NAME", "b@127.0.0.1")
        .env("PARTISAN_CLUSTER", &cluster)
        .env("PARTISAN_DISCOVER", "file:/dev/null")
        .env("PARTISAN_JOIN", a.address())
        .env("PARTISAN_CONTROL", &socket)
        .env("PARTISAN_LISTN", "127.0.0.1:1");
    let mut b = Process::run(command, socket.clone());

    b.await_line("PARTISAN_LISTN is no setting");
    b.await_line("joined through a@127.0.0.1");
    let asked = partisan(&["ctl", "health"]).env("PARTISAN_CONTROL", &socket).output().unwrap();
    assert!(asked.status.success(), "{}", errors(&asked));
}

#[test]
fn wrong_variables_are_explained_by_the_program() {
    for (name, value, expected) in [
        ("PARTISAN_MANAGER", "hyperview", "PARTISAN_MANAGER: found `hyperview`; write pluggable"),
        ("PARTISAN_DISCOVER", "store:9000", "PARTISAN_DISCOVER: found `store:9000`; write dns:"),
        ("PARTISAN_LISTEN", "9000", "PARTISAN_LISTEN: `9000` is not a valid address"),
        ("PARTISAN_DRIVER_READ_CHUNK", "0", "(set by PARTISAN_DRIVER_READ_CHUNK)"),
        ("PARTISAN_SECRET", "", "PARTISAN_SECRET is empty"),
        ("PARTISAN_SECRETS", "0123456789abcdef", "PARTISAN_SECRETS is no setting"),
        ("PARTISAN_DRIVER_TLS_AUTHORITY", "ca.pem", "PARTISAN_DRIVER_TLS_AUTHORITY is no setting"),
    ] {
        let mut command = partisan(&["node", "--name", "a"]);
        let output = command.env(name, value).stdin(Stdio::null()).output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        assert!(errors(&output).contains(expected), "{}", errors(&output));
    }
}
