//! The components of a service that a reload can replace: the control socket, the HTTP server and
//! discovery.

use std::net::SocketAddr;

use partisan_proto::driver::discovery::Discovery as Policy;
use partisan_proto::{Address, Command, Contact};

use super::ServiceError;
use super::control::Host;
use super::control::socket::Control;
use super::plan::Plan;
use crate::discovery::{Discovery, Task};
use crate::driver::event_loop::LoopRequest;
use crate::operations::{HttpOptions, HttpServer};
use crate::settings::DiscoveryConfig;
use crate::{Node, NodeError};

/// The running components. They stop when this is dropped.
#[derive(Debug)]
pub(crate) struct Components {
    control: Option<Control>,
    http: Option<HttpServer>,
    /// Each provider stops when it is dropped.
    discovery: Vec<Discovery>,
    /// The discovery of each host name in the `join` setting.
    names: Vec<(Address, Discovery)>,
    /// The discovery of the whole `join` setting, if the overlay needs one.
    list: Option<Discovery>,
}

impl Components {
    /// Starts the components that the plan configures.
    pub(crate) async fn open(host: &Host, plan: &Plan) -> Result<Self, ServiceError> {
        let control = plan.control.as_deref().map(|path| Control::open(path, host.clone()));
        let control = control.transpose()?;
        let http = match &plan.http {
            Some(options) => Some(serve(&host.node, options).await?),
            None => None,
        };

        let mut components =
            Self { control, http, discovery: Vec::new(), names: Vec::new(), list: None };
        components.set_list(&host.node, &plan.join);
        components.discovery = discover(&host.node, &plan.settings.driver.discovery)?;
        Ok(components)
    }

    /// Whether [`Components::open`] or [`Components::join`] begins a discovery for this plan.
    pub(crate) fn will_discover(plan: &Plan) -> bool {
        plan.settings.driver.discovery.has_provider()
            || Policy::is_needed_for(&plan.settings.config.manager, plan.join.len())
            || plan.join.iter().any(is_host_name)
    }

    /// Joins one entry of the `join` setting, unless the discovery of the whole list decides that. A
    /// host name may stand for several nodes, so it gets a discovery of its own.
    pub(crate) async fn join(&mut self, node: &Node, address: &Address) -> Result<(), NodeError> {
        if self.list.is_none() {
            let command = Command::Join(Contact::at(address.clone()));
            let reply = node.driver.ask_loop(|reply| LoopRequest::JoinSeed(command, reply)).await;
            reply.ok_or(NodeError::Stopped)??;
        }
        if is_host_name(address) {
            self.names.push((address.clone(), Task::once(&node.driver, address.clone()).spawn()));
        }
        Ok(())
    }

    /// Passes the `join` setting to the discovery of the whole list, if it has or needs one.
    pub(crate) fn set_list(&mut self, node: &Node, join: &[Address]) {
        if self.list.is_some() || Policy::is_needed_for(&node.driver.config.manager, join.len()) {
            let contacts: Vec<Contact> = join.iter().cloned().map(Contact::at).collect();
            self.list = Some(Task::of_list(&node.driver, contacts).spawn());
        }
    }

    pub(crate) fn http_addresses(&self) -> &[SocketAddr] {
        self.http.as_ref().map_or(&[], HttpServer::addresses)
    }

    /// Reconfigures the components from `old` to `new`, and returns a description of each change.
    /// If a change fails, the component and its settings in `old` stay as they were.
    pub(crate) async fn change(&mut self, host: &Host, old: &mut Plan, new: &Plan) -> Vec<String> {
        let mut changes = Vec::new();
        self.names.retain(|(address, _)| new.join.contains(address));

        if old.control != new.control {
            let opened = new.control.as_deref().map(|path| Control::open(path, host.clone()));
            changes.push(match opened.transpose() {
                Ok(control) => {
                    self.control = control;
                    old.control.clone_from(&new.control);
                    match &new.control {
                        Some(path) => format!("control socket {}", path.display()),
                        None => "no control socket".into(),
                    }
                }
                Err(failure) => format!("the control socket stays: {failure}"),
            });
        }

        if old.http != new.http {
            changes.push(self.change_http(&host.node, old, new).await);
        }

        let before = &mut old.settings.driver.discovery;
        let after = &new.settings.driver.discovery;
        if *before != *after {
            changes.push(match discover(&host.node, after) {
                Ok(discovery) => {
                    self.discovery = discovery;
                    before.clone_from(after);
                    "new discovery".into()
                }
                Err(failure) => format!("discovery is unchanged: {failure}"),
            });
        }
        changes
    }

    async fn change_http(&mut self, node: &Node, old: &mut Plan, new: &Plan) -> String {
        // Close the old server first if the port is the same, because the addresses may overlap, as
        // `127.0.0.1` and `0.0.0.0` do.
        let port = new.http.as_ref().map(|options| options.listen.port);
        let is_same_port = self.http_addresses().iter().any(|bound| Some(bound.port()) == port);
        if let Some(server) = self.http.take_if(|_| is_same_port) {
            server.close().await;
        }

        match &new.http {
            None => self.http = None,
            Some(options) => match serve(node, options).await {
                Ok(server) => self.http = Some(server),
                Err(failure) => {
                    // Restore the old server, so that a bad new address does not fail health
                    // probes.
                    if let Some(before) = old.http.take_if(|_| is_same_port) {
                        self.http = serve(node, &before).await.ok();
                        old.http = self.http.is_some().then_some(before);
                    }
                    return format!("! {failure}");
                }
            },
        }

        old.http.clone_from(&new.http);
        match self.http_addresses().first() {
            Some(address) => format!("http://{address}/ shows this node"),
            None => "no HTTP".into(),
        }
    }
}

const fn is_host_name(address: &Address) -> bool {
    matches!(address.host, partisan_proto::types::Host::Name(_))
}

async fn serve(node: &Node, options: &HttpOptions) -> Result<HttpServer, ServiceError> {
    node.serve_http(options.clone()).await.map_err(ServiceError::Http)
}

fn discover(node: &Node, config: &DiscoveryConfig) -> Result<Vec<Discovery>, ServiceError> {
    Ok(node.discover_all(config)?)
}
