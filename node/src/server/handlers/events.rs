//! Handlers for the mesh's events, as a list and as a stream that a client can resume.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt as _, stream};

use super::{MonitorExtractor, Query, parse_param};
use baton_api::error::ApiError;
use baton_api::monitoring::{EventId, NumberedEvent};
use baton_api::request::EventsQuery;

/// An endless response of server-sent events.
pub(crate) struct EventStream(Response);

impl IntoResponse for EventStream {
    fn into_response(self) -> Response {
        self.0
    }
}

pub(crate) async fn list(
    State(monitor): MonitorExtractor,
    Query(query): Query<EventsQuery>,
) -> Json<Vec<NumberedEvent>> {
    monitor.events.register_listener();
    Json(monitor.events.events_after(query.after.unwrap_or_default()))
}

/// Streams the events after the one that the client names. Without one, streams only new events.
pub(crate) async fn stream(
    State(monitor): MonitorExtractor,
    Query(query): Query<EventsQuery>,
    headers: HeaderMap,
) -> Result<EventStream, ApiError> {
    let log = monitor.events;
    log.register_listener();
    // A browser that reconnects repeats its original URL, so the header takes precedence over the
    // query.
    let header_id =
        headers.get("last-event-id").map(|id| parse_param(id.to_str().unwrap_or_default()));
    let last_id =
        header_id.transpose()?.map(EventId).or(query.after).unwrap_or_else(|| log.last_id());
    let batches = stream::unfold((log, last_id), async |(log, last)| {
        let next_event = log.wait_for_next(last).await;
        let gap = log.has_gap_after(last).then(|| Ok(Event::default().event("gap").data("{}")));
        let event = Event::default().id(next_event.id.to_string()).json_data(&next_event);
        Some((stream::iter(gap.into_iter().chain([event])), (log, next_event.id)))
    });
    Ok(EventStream(Sse::new(batches.flatten()).keep_alive(KeepAlive::default()).into_response()))
}
