//! Converts the command line flags into the service's settings, and starts the log.

use clap::ValueEnum;
use partisan_tokio::program::{Flags, Plan, options, take_variable};

use super::log::Log;
use crate::arguments::NodeArguments;
use crate::failure::Failure;

/// Reads the environment and the settings file, if there is one, and applies the flags.
pub(crate) fn load(arguments: NodeArguments) -> Result<(Plan, Log), Failure> {
    let mut variables = std::env::vars_os().collect();
    let format = take_variable(&mut variables, "PARTISAN_LOG_FORMAT", one_of)?;
    let level = take_variable(&mut variables, "PARTISAN_LOG_LEVEL", one_of)?;
    let components = take_variable(&mut variables, "PARTISAN_LOG_COMPONENTS", |list| {
        list.split(',').map(str::trim).map(one_of).collect()
    })?;

    let flags = Flags {
        name: arguments.name,
        config: arguments.config,
        listen: arguments.listen,
        advertise: arguments.advertise,
        join: arguments.join,
        discover: arguments.discover,
        state_dir: arguments.state_dir,
        manager: arguments.manager,
        tags: arguments.tags,
        roster: arguments.roster,
        cluster: arguments.cluster,
        secret_file: arguments.secret_file,
        previous_secret_file: arguments.previous_secret_file,
        insecure: arguments.insecure,
        control: arguments.control,
        http: arguments.http,
        http_hosts: arguments.http_hosts,
        http_public_page: arguments.http_public_page,
    };
    let plan = Plan::read(options(variables, flags))?;

    let format = arguments.log_format.or(format).unwrap_or_default();
    let components = arguments.log_components.or(components);
    let log = Log::start(plan.name().clone(), format, arguments.log_level.or(level), components);
    Ok((plan, log))
}

/// Parses an enum flag from an environment variable. The error lists the valid values.
fn one_of<T: ValueEnum>(text: &str) -> Result<T, String> {
    T::from_str(text, false).map_err(|_| {
        let names = T::value_variants().iter().filter_map(ValueEnum::to_possible_value);
        let names: Vec<_> = names.map(|name| name.get_name().to_owned()).collect();
        format!("write {}", names.join(", "))
    })
}
