//! Marker traits for the types that a handler takes and returns, so that the compiler can check
//! them against its route.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::HeaderMap;

use super::handlers::events::EventStream;
use super::handlers::{Body, Query};
use baton_api::error::ApiError;
use baton_api::routes::{EventStreamBody, StreamedBody};

/// Implemented for the argument tuples of handlers whose body or query string is an `Input`.
pub(super) trait Takes<Input> {}

impl Takes<()> for () {}
impl<S> Takes<()> for (State<S>,) {}
impl<S, P> Takes<()> for (State<S>, Path<P>) {}
impl<S, I> Takes<I> for (State<S>, Body<I>) {}
impl<S, P, I> Takes<I> for (State<S>, Path<P>, Body<I>) {}
impl<S, I> Takes<I> for (State<S>, Query<I>) {}
impl<S, P, I> Takes<I> for (State<S>, Path<P>, Query<I>) {}
impl<S, I> Takes<I> for (State<S>, Query<I>, HeaderMap) {}
impl<S, P> Takes<StreamedBody> for (State<S>, Path<P>, axum::body::Body) {}

/// Implemented for the results of handlers whose response body is an `Answer`.
pub(super) trait Returns<Answer> {}

impl<A> Returns<A> for Json<A> {}
impl Returns<EventStreamBody> for EventStream {}
impl<A, T: Returns<A>> Returns<A> for Result<T, ApiError> {}

/// An async function with these arguments.
pub(super) trait Signature<Arguments> {
    type Output;
}

macro_rules! signature {
    ($($argument:ident),*) => {
        impl<F: FnOnce($($argument),*) -> R, R: Future, $($argument),*> Signature<($($argument,)*)> for F {
            type Output = R::Output;
        }
    };
}

signature!();
signature!(A);
signature!(A, B);
signature!(A, B, C);
