//! Tests of environment variables in the forms that env files, systemd units and manifests produce.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::*;

/// `variables` has one `NAME=value` on each line, without `PARTISAN_`.
fn options(file: &str, variables: &str) -> ServiceOptions {
    let pairs = variables.lines().map(|line| line.split_once('=').unwrap());
    let all = pairs.map(|(name, value)| (format!("PARTISAN_{name}").into(), value.into()));
    ServiceOptions::of(Origin::Process(all.collect())).toml("name = 'ada'").toml(file)
}

fn read(file: &str, variables: &str) -> Plan {
    Plan::read(options(file, variables)).unwrap()
}

fn settings_error(file: &str, variables: &str) -> String {
    let error = Plan::read(options(file, variables)).unwrap_err();
    assert_eq!(error.exit_code(), 2);
    error.to_string()
}

#[track_caller]
fn app<A: DeserializeOwned>(file: &str, variables: &str) -> A {
    let (plan, app) = Plan::read_with_app(options(file, variables)).unwrap();
    assert_eq!(plan.warnings, [""; 0]);
    app
}

#[test]
fn an_empty_or_placeholder_secret_is_an_error() {
    const REQUIRED: &str = "require_secret = true";
    for (variables, cause) in [
        ("SECRET= ", "PARTISAN_SECRET is empty"),
        ("SECRET_FILE=", "PARTISAN_SECRET_FILE is empty"),
        ("SECRET=${PARTISAN_SECRET}", "secret is a placeholder"),
        ("SECRET=$PARTISAN_SECRET", "placeholder"),
        ("SECRET=\"$(partisan secret)\"", "placeholder"),
        ("SECRET={{ .Values.secret }}", "placeholder"),
        ("SECRET=0123456789abcdef\nPREVIOUS_SECRET=<the old secret here>", "previous_secret is a"),
    ] {
        assert!(settings_error("", variables).contains(cause), "{variables}");
    }

    let certificate = "tls = { certificate = 'c', key = 'k' }";
    assert!(settings_error("", "REQUIRE_SECRET=true").contains("has no secret"));
    assert_eq!(
        read(certificate, "REQUIRE_SECRET=true\nTLS_AUTHORITY=a\nSECRET=").warnings,
        [""; 0]
    );
    assert_eq!(read(REQUIRED, "SECRET=$aB3xK9mQ2vL7pR4w").warnings, [""; 0]);

    let settings = Settings::from_toml("name = 'a'\nrequire_secret = true").unwrap();
    assert!(Plan::read(settings.driver(Default::default()).into()).is_err());
}

#[test]
fn addresses_may_begin_with_ipv6_and_may_be_quoted() {
    let expected = ["[::1]:1", "h:2"].map(|address| address.parse().unwrap());
    for text in ["[::1]:1, h:2", "'[::1]:1,h:2'", "['[::1]:1', 'h:2']", "'[::1]:1','h:2'"] {
        let plan = read("", &format!("JOIN={text}"));
        assert_eq!(plan.join, expected);
        assert_eq!(plan.warnings, [""; 0]);
    }

    assert_eq!(read("", "STOP_GRACE=\"7s\"\nMANAGER='static'").stop_grace.as_secs(), 7);
    assert!(settings_error("", "LISTEN=$(POD_IP):9000").contains("not expanded"));
}

#[test]
fn the_error_for_an_unquoted_list_mentions_quotes() {
    for variable in ["LEASES_VOTERS=[ada,bob,cy]", "LISTEN=[127.0.0.1:0]"] {
        assert!(settings_error("", variable).contains("quotes around each string"), "{variable}");
    }
}

#[test]
fn a_path_keeps_its_quotes_and_references_and_gets_a_warning() {
    for (path, cause) in [("\"/a\"", "has quotes"), ("$HOME/a", "refers")] {
        let plan = read("", &format!("STATE_DIR={path}"));
        assert_eq!(plan.settings.state_dir, Some(path.into()));
        assert!(plan.warnings[0].starts_with(&format!("PARTISAN_STATE_DIR {cause}")));
        assert!(read(&format!("control = '{path}'"), "").warnings[0].contains(cause));
        assert!(settings_error("", &format!("SECRET_FILE={path}")).contains(cause));
    }
}

#[test]
fn an_unexpanded_reference_is_an_error() {
    for name in ["STATE_DIR", "CONTROL", "CLUSTER", "TAGS", "LEASES_VOTERS"] {
        let error = settings_error("", &format!("{name}=${{UNSET}}"));
        assert!(error.contains("not expanded"), "{name}: {error}");
    }
}

#[test]
fn mistyped_voters_get_a_warning_and_too_many_are_rejected() {
    for (voters, name) in [
        ("\"ada,bob,cy\"", "\""),
        ("['ada,bob,cy']", "`ada,bob,cy`"),
        ("ada@h", "`ada@h`"),
        ("Ada", "`Ada`"),
    ] {
        let warnings = read("", &format!("LEASES_VOTERS={voters}")).warnings;
        assert!(warnings[0].starts_with("the voter") && warnings[0].contains(name), "{warnings:?}");
    }

    assert_eq!(read("", "LEASES_VOTERS=adam,bob@ada,ad").warnings, [""; 0]);
    let many: Vec<_> = (0..1_025).map(|number| number.to_string()).collect();
    assert!(settings_error(&format!("leases.voters = {many:?}"), "").contains("1025 voters"));
}

#[derive(Debug, PartialEq, Deserialize)]
struct Login {
    #[serde(alias = "pass")]
    password: String,
    pool_size: u32,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(tag = "kind")]
enum Store {
    Memory,
    Sql(Login),
}

#[derive(Deserialize)]
struct Nested<T> {
    #[serde(alias = "db")]
    store: T,
}

#[derive(Deserialize)]
struct Flat<T> {
    #[serde(flatten)]
    inner: T,
}

fn login(password: &str) -> Login {
    Login { password: password.into(), pool_size: 8 }
}

#[test]
fn a_password_stays_a_string_wherever_serde_hides_its_type() {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Login(Login),
    }

    for password in ["123456", "8", "1.50", "true", "2024-01-01", "a,b"] {
        let variables = format!("APP_PASSWORD={password}\nAPP_POOL_SIZE=8");
        assert_eq!(app::<Flat<Login>>("", &variables).inner, login(password));

        let variables = variables.replace("APP", "APP_STORE");
        let Untagged::Login(found) = app::<Nested<_>>("", &variables).store;
        assert_eq!(found, login(password));

        let variables = variables + "\nAPP_STORE_KIND=Sql";
        let expected = Store::Sql(login(password));
        for file in ["", "app.store.kind = 'Memory'"] {
            assert_eq!(app::<Nested<Store>>(file, &variables).store, expected);
            assert_eq!(app::<Flat<Nested<Store>>>(file, &variables).inner.store, expected);
        }
    }
}

#[test]
fn a_misspelled_variable_inside_an_enum_gets_a_warning() {
    let options = options("app.store.kind = 'Memory'", "APP_STORE_KNID=Sql");
    let (plan, _) = Plan::read_with_app::<Nested<Store>>(options).unwrap();
    assert!(plan.warnings[0].contains("PARTISAN_APP_STORE_KNID is no setting"));
}

#[test]
fn a_variable_overrides_the_file_under_any_alias() {
    for file in ["app.store.password = 'old'", "app.db.pass = 'old'"] {
        for variables in
            ["APP_STORE_PASSWORD=1\nAPP_STORE_POOL_SIZE=8", "APP_DB_PASS=1\nAPP_DB_POOL_SIZE=8"]
        {
            assert_eq!(app::<Nested<Login>>(file, variables).store, login("1"));
        }
    }
}

#[test]
fn kubernetes_service_links_are_ignored_unless_the_user_overrides_them() {
    #[derive(Deserialize)]
    struct App {
        port: u16,
        db_port: u16,
        service_host: Option<String>,
    }

    // Kubernetes sets these for services named `partisan-app` and `partisan-app-db`.
    let links = "APP_PORT=tcp://10.0.0.1:80\nAPP_SERVICE_HOST=10.0.0.1\nAPP_SERVICE_PORT=80\n\
                 APP_PORT_80_TCP=tcp://10.0.0.1:80\nAPP_PORT_80_TCP_PROTO=tcp\n";
    let links = links.to_owned() + &links.replace("APP", "APP_DB");
    let file = "app = { port = 1, db_port = 2 }";

    let App { port, db_port, service_host } = app(file, &links);
    assert_eq!((port, db_port, service_host), (1, 2, None));
    assert_eq!(app::<App>(file, &links.replacen("tcp://10.0.0.1:80", "80", 1)).port, 80);
}
