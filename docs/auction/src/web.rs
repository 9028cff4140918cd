//! HTTP and WebSocket. Each node answers for every lot.

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use partisan_tokio::operations::TraceParent;
use partisan_tokio::prelude::*;
use serde_json::json;
use tracing::Instrument;

use crate::messages::{Bid, Lot, Refusal, Stage};
use crate::{House, Result, telemetry};

type Answer = Result<Json<Lot>, Refusal>;

#[derive(serde::Deserialize)]
struct Opening {
    seconds: u32,
}

pub fn routes(house: House) -> Router {
    Router::new()
        .route("/lots/{name}", get(show).put(open))
        .route("/lots/{name}/bids", post(bid))
        .route("/lots/{name}/watch", get(watch))
        .layer(middleware::from_fn(traced))
        .with_state(house)
}

async fn show(State(house): State<House>, Path(name): Path<String>) -> Answer {
    house.auctions.client_for(&name).show().await?.map(Json)
}

async fn open(
    State(house): State<House>,
    Path(name): Path<String>,
    Json(it): Json<Opening>,
) -> Answer {
    house.auctions.client_for(&name).open(it.seconds).await?.map(Json)
}

async fn bid(State(house): State<House>, Path(name): Path<String>, Json(bid): Json<Bid>) -> Answer {
    house.auctions.client_for(&name).bid(bid).await?.map(Json)
}

async fn watch(
    State(house): State<House>,
    Path(name): Path<String>,
    to: WebSocketUpgrade,
) -> Response {
    to.on_upgrade(async move |mut socket| {
        if let Err(error) = house.follow(&name, &mut socket).await {
            tracing::debug!(%error, "a watcher is cut off");
        }
        _ = socket.send(Message::Close(None)).await;
    })
}

/// Runs a request in a span, which continues the trace of the client.
async fn traced(request: Request, next: Next) -> Response {
    let span =
        tracing::info_span!("request", method = %request.method(), path = request.uri().path());
    let header = request.headers().get("traceparent").and_then(|it| it.to_str().ok());
    if let Some(parent) = header.and_then(TraceParent::parse) {
        telemetry::set_parent(&span, parent);
    }
    next.run(request).instrument(span).await
}

impl House {
    /// Sends a lot and then its changes, until it is settled or the watcher goes.
    async fn follow(&self, name: &str, socket: &mut WebSocket) -> Result<()> {
        // The subscription comes first, so that no change falls between it and the first look.
        let mut changes = self.node.topic::<Lot>(name).await?.subscribe().await?;
        let mut lot = self.auctions.client_for(name).show().await??;
        loop {
            socket.send(Message::text(serde_json::to_string(&lot)?)).await?;
            if lot.stage == Stage::Settled {
                return Ok(());
            }
            lot = loop {
                let next = tokio::select! {
                    change = changes.recv() => match change.ok_or("the node stops")? {
                        TopicEvent::Message(next) => next,
                        // A newer version has published. Its replies would not decode either, so the
                        // watcher must reconnect, to an upgraded node.
                        TopicEvent::Unreadable => return Err("this node is outdated".into()),
                        // Changes may have been lost, for example with a node.
                        _ => self.auctions.client_for(name).show().await??,
                    },
                    message = socket.recv() => {
                        message.ok_or("the watcher has gone")??;
                        continue;
                    }
                };
                if next.is_after(&lot) {
                    break next;
                }
            };
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = match self {
            Self::NoSuchLot => StatusCode::NOT_FOUND,
            Self::NameTooLong => StatusCode::BAD_REQUEST,
            Self::Closed | Self::TooLow | Self::NoCredit => StatusCode::CONFLICT,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        };
        (status, Json(json!({ "error": self, "message": self.to_string() }))).into_response()
    }
}
