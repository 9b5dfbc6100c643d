//! Table of all API endpoints. The daemon builds its router from it, and each endpoint becomes a
//! method of [`ApiClient`].
//!
//! To add an endpoint, add its line here and register its handler in `server/routes.rs`.

use std::fmt::Display;
use std::marker::PhantomData;
use std::path::PathBuf;

use baton_mesh::trust::certificate::NodeCertificate;
use baton_operations::deploy_queue::QueueTicket;
use baton_operations::preview::ChangePreview;
use baton_rollout::log::signed_command::ExternallySignedCommand;
use hyper::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::build_job::{BuildMessage, BuilderView};
use super::client::ApiClient;
use super::document::{DocumentRequest, DocumentView};
use super::environment::ServiceEnvironment;
use super::export::Export;
use super::health::MeshHealth;
use super::monitoring::{NotificationTestResult, NumberedEvent, SignInLink};
use super::output::{OutputPage, OutputQuery};
use super::remote_request::{
    CommandDraft, DraftRequest, LogSources, RemoteOutputRequest, RemotePlanRequest,
};
use super::request::{
    Accepted, ActionRequest, AdminRequest, CredentialRequest, DeployRequest, EventsQuery,
    FetchRequest, GroupRequest, LimitsRequest, LogTailQuery, MaintenanceRequest, OverrideRequest,
    PlanRequest, PrefetchRequest, QuarantineRequest, RestartRequest, RightsRequest,
    RolloutCommandRequest, RolloutQuery, ScrubRequest, SeedRequest, SuspensionRequest,
    TakeoverRequest, TaskRequest, TokenRequest, WorkReport,
};
use super::requirements::{MissingRequirements, RequirementsRequest};
use super::settings::{
    BalancerSetup, BuildHistory, DefinitionRequest, SettingsChangeResponse, SettingsEffects,
    SettingsRequest, SnippetsRequest, VariableView,
};
use super::upload::UploadResponse;
use super::view::{
    AuditView, BalancerView, CredentialView, Deployers, FetchProgress, GateView, GroupView,
    JobView, MaintenanceView, MeshStatus, NodeView, Overview, PastRolloutView, PermitView,
    ReleaseTransferView, ReleaseView, RolloutPlan, RolloutView, SeedProgress, SeedResult,
    ServerData, ServerFetch, ServerRoles, ServerScrub, SiteView, TokenView,
};
use crate::exit::CommandError;

pub(crate) type Decode<T> = fn(&[u8]) -> serde_json::Result<T>;

/// Call of the API. `Input` is the query of a GET request, and the body of any other.
pub struct ApiRoute<Input, Output> {
    /// Method of the request.
    pub method: Method,
    /// Path, with its parameters in braces.
    pub path: &'static str,
    /// Purpose of the call, for its description.
    pub summary: &'static str,
    /// Decoder of the answer. Through this pointer, it is compiled once, and not in each crate that makes the call.
    pub(crate) decode: Decode<Output>,
    input: PhantomData<fn(Input)>,
}

impl<Input, Output> ApiRoute<Input, Output> {
    fn new(method: Method, path: &'static str, summary: &'static str) -> Self
    where
        Output: DeserializeOwned,
    {
        Self {
            method,
            path,
            summary,
            decode: |bytes| serde_json::from_slice(bytes),
            input: PhantomData,
        }
    }

    /// Returns whether a second call has no further effect, so that a client may repeat one that got no answer.
    pub fn is_idempotent(&self) -> bool {
        let idempotent_paths = [
            fetch().path,
            plan().path,
            seed().path,
            needs().path,
            lines_file().path,
            build_variables().path,
            service_variables().path,
        ];
        self.method == Method::GET || idempotent_paths.contains(&self.path)
    }
}

/// Makes a function with the [`ApiRoute`] and a method of the client from each line.
macro_rules! routes {
    ($($summary:literal $method:ident $path:literal $name:ident($($part:ident),*) $(with $input:ident)? -> $answer:ty;)*) => {
        $(
            #[doc = $summary]
            #[allow(unused_parens)] // without an input, they are its type
            #[inline(never)]
            pub fn $name() -> ApiRoute<($($input)?), $answer> {
                ApiRoute::new(Method::$method, $path, $summary)
            }
        )*

        impl ApiClient {$(
            #[doc = $summary]
            pub async fn $name(&self, $($part: &impl Display,)* $(input: &$input)?) -> Result<$answer, CommandError> {
                #[allow(clippy::useless_format)] // most paths have no parameters
                let path = format!($path, $($part = $part),*);
                self.call($name(), &path, routes!(@input $(input $input)?)).await
            }
        )*}
    };
    (@input) => { &() };
    (@input $value:ident $input:ident) => { $value };
}

routes! {
    "Describe this API"
    GET "/v1/openapi.json" openapi() -> serde_json::Value;
    "Show the mesh and its groups"
    GET "/v1/status" status() -> MeshStatus;
    "Show the mesh with all servers and its recent past"
    GET "/v1/overview" overview() -> Overview;
    "List the latest events"
    GET "/v1/events" events() with EventsQuery -> Vec<NumberedEvent>;
    "List the members"
    GET "/v1/nodes" nodes() -> Vec<NodeView>;
    "List the groups"
    GET "/v1/groups" groups() -> Vec<GroupView>;
    "List the releases"
    GET "/v1/releases" releases() -> Vec<ReleaseView>;
    "Ask the servers that fetch a release how far they are"
    GET "/v1/releases/{release}/servers" release_servers(release) -> Vec<ServerFetch>;
    "List the scheduled jobs"
    GET "/v1/jobs" jobs() -> Vec<JobView>;
    "List the open permits"
    GET "/v1/permits" permits() -> Vec<PermitView>;
    "Show how much of each release is here"
    GET "/v1/transfers" transfers() -> Vec<ReleaseTransferView>;
    "Fetch a release to this server"
    POST "/v1/transfers" fetch() with FetchRequest -> FetchProgress;
    "Begin to check and repair the releases here"
    POST "/v1/scrub" scrub() -> Vec<ReleaseTransferView>;
    "Verify and repair the files of several servers"
    POST "/v1/scrub/servers" scrub_servers() with ScrubRequest -> Vec<ServerScrub>;
    "Show the audit log"
    GET "/v1/audit" audit() -> Vec<AuditView>;
    "Show the mesh as an archive has it"
    GET "/v1/export" export() -> Export;
    "Ask all servers for a self-check"
    GET "/v1/health" health() -> MeshHealth;
    "Ask the servers which of them can deploy"
    GET "/v1/deployers" deployers() -> Deployers;
    "Show a group as its balancer needs it"
    GET "/v1/balancers/{group}" balancer(group) -> BalancerView;
    "Show a rollout"
    GET "/v1/rollouts/{group}" rollout(group) with RolloutQuery -> RolloutView;
    "Steer the rollout under way"
    POST "/v1/rollouts/{group}/orders" steer(group) with RolloutCommandRequest -> Accepted;
    "Set the limits of the rollback under way"
    POST "/v1/rollouts/{group}/limits" limit_rollback(group) with LimitsRequest -> Accepted;
    "Give an order that a rollout offers"
    POST "/v1/rollouts/{group}/actions" act(group) with ActionRequest -> Accepted;
    "Settle a task"
    POST "/v1/rollouts/{group}/tasks/{task}" settle_task(group, task) with TaskRequest -> Accepted;
    "Start a rollout"
    POST "/v1/rollouts" deploy() with DeployRequest -> Accepted;
    "Preview a rollout"
    POST "/v1/plan" plan() with PlanRequest -> RolloutPlan;
    "Make a release"
    POST "/v1/seed" seed() with SeedRequest -> SeedResult;
    "Show the releases in the making"
    GET "/v1/seeds" seeds() -> Vec<SeedProgress>;
    "Let a group fetch a release ahead of its rollout"
    POST "/v1/groups/{group}/prefetch" prefetch(group) with PrefetchRequest -> Accepted;
    "Delete a release that is out of service"
    DELETE "/v1/groups/{group}/releases/{version}" remove_release(group, version) with AdminRequest -> Accepted;
    "Join, stay in or leave the queue of deployments; the response is the number of those ahead, or null without a leader that has a queue"
    POST "/v1/groups/{group}/queue" queue(group) with QueueTicket -> Option<usize>;
    "Change a policy"
    POST "/v1/groups/{group}" set_group(group) with GroupRequest -> Accepted;
    "Remove a group, and stop its service"
    DELETE "/v1/groups/{group}" remove_group(group) with AdminRequest -> Accepted;
    "Ask the servers of a group which of its settings take effect"
    GET "/v1/groups/{group}/effects" effects(group) -> SettingsEffects;
    "Show the document of a group"
    GET "/v1/groups/{group}/document" document(group) -> DocumentView;
    "Replace the document of a group, or preview that"
    POST "/v1/groups/{group}/document" replace_document(group) with DocumentRequest -> ChangePreview;
    "Define a group, or add to its definition"
    POST "/v1/groups/{group}/definition" define_group(group) with DefinitionRequest -> Accepted;
    "Begin or follow the setup of a balancer that the definition names"
    POST "/v1/groups/{group}/balancers/{name}" set_up_balancer(group, name) -> BalancerSetup;
    "Let a group do without the balancers that it has lost"
    DELETE "/v1/groups/{group}/lost-balancers" forget_balancers(group) with AdminRequest -> Accepted;
    "Begin or end the maintenance of a group, or its freeze"
    POST "/v1/groups/{group}/suspension" suspend(group) with SuspensionRequest -> Accepted;
    "Replace the own lines for nginx and PHP"
    POST "/v1/groups/{group}/lines" set_lines(group) with SnippetsRequest -> Accepted;
    "Write those lines into a file that only the daemon's user can read; null if this node cannot read them"
    POST "/v1/groups/{group}/lines/file" lines_file(group) -> Option<PathBuf>;
    "Let a new server serve without the group's lines or shared storage"
    POST "/v1/groups/{group}/as-is/{name}" waive_parity(group, name) with AdminRequest -> Accepted;
    "Change vars and variables"
    POST "/v1/groups/{group}/settings" change_settings(group) with SettingsRequest -> SettingsChangeResponse;
    "List the variables, without their values"
    GET "/v1/groups/{group}/variables" variables(group) -> Vec<VariableView>;
    "Write the variables for a build into a file of root, if there are any"
    POST "/v1/groups/{group}/build-variables" build_variables(group) -> Option<PathBuf>;
    "Write the variables of the service into a file of root, for the check of a build. Only a server of the group does that"
    POST "/v1/groups/{group}/service-variables" service_variables(group) -> PathBuf;
    "Compare earlier builds with one for a group"
    GET "/v1/groups/{group}/builds" builds(group) -> BuildHistory;
    "Ask servers whether they have what a release needs"
    POST "/v1/groups/{group}/needs" needs(group) with RequirementsRequest -> MissingRequirements;
    "Ask for the front page through each balancer"
    GET "/v1/groups/{group}/sites" sites(group) -> Vec<SiteView>;
    "List past rollouts"
    GET "/v1/groups/{group}/rollouts" past_rollouts(group) -> Vec<PastRolloutView>;
    "Restart the services"
    POST "/v1/groups/{group}/restart" restart(group) with RestartRequest -> Accepted;
    "Take this server out of a group"
    POST "/v1/groups/{group}/leave" leave_group(group) with AdminRequest -> Accepted;
    "Measure a gate once"
    POST "/v1/groups/{group}/gates/{gate}" measure_gate(group, gate) -> GateView;
    "List the signing keys"
    GET "/v1/credentials" credentials() -> Vec<CredentialView>;
    "Add or revoke a signing key"
    POST "/v1/credentials" set_credential() with CredentialRequest -> Accepted;
    "List the join tokens"
    GET "/v1/tokens" tokens() -> Vec<TokenView>;
    "Announce a join token"
    POST "/v1/tokens" announce_token() with TokenRequest -> Accepted;
    "Withdraw a join token"
    DELETE "/v1/tokens/{token}" withdraw_token(token) with AdminRequest -> Accepted;
    "Raise the level of the mesh"
    POST "/v1/level" raise_level() with AdminRequest -> Accepted;
    "Go on as the only voter"
    POST "/v1/takeover" take_over() with TakeoverRequest -> Accepted;
    "Close a permit by hand"
    POST "/v1/permits/{permit}/override" override_permit(permit) with OverrideRequest -> Accepted;
    "List all maintenance"
    GET "/v1/maintenance" maintenance() -> Vec<MaintenanceView>;
    "Request maintenance"
    POST "/v1/maintenance" maintain() with MaintenanceRequest -> Accepted;
    "Report about maintenance"
    POST "/v1/maintenance/report" report_work() with WorkReport -> Accepted;
    "Begin or end a quarantine"
    POST "/v1/nodes/{name}/quarantine" quarantine(name) with QuarantineRequest -> Accepted;
    "State that the balancer beside a silent server is off, until that server is back"
    POST "/v1/nodes/{name}/off" balancer_off(name) with AdminRequest -> Accepted;
    "Show what a dead or removed server has done, for its replacement"
    GET "/v1/nodes/{name}/roles" roles(name) -> ServerRoles;
    "Name the data of users that a server holds"
    GET "/v1/nodes/{name}/data" server_data(name) -> ServerData;
    "Remove a server"
    DELETE "/v1/nodes/{name}" remove_node(name) with AdminRequest -> Accepted;
    "Remove a server, and leave its join token valid"
    POST "/v1/nodes/{name}/dismiss" dismiss_node(name) with AdminRequest -> Accepted;
    "Take this server out of the mesh, once it is out of service for maintenance"
    POST "/v1/leave" leave() with AdminRequest -> Accepted;
    "Allow a server more groups"
    POST "/v1/nodes/{name}/rights" extend_rights(name) with RightsRequest -> Accepted;
    "Show the last lines of a service"
    GET "/v1/logs/{group}" logs(group) with LogTailQuery -> Vec<String>;
    "Read the lines of a service on any server"
    GET "/v1/logs/{group}/servers/{name}" output(group, name) with OutputQuery -> OutputPage;
    "Show the environment of a service"
    GET "/v1/environments/{group}" environment(group) -> ServiceEnvironment;
    "Name the server that builds for a group"
    GET "/v1/builders/{group}" builder(group) -> BuilderView;
    "Pass a signed call on to the server that builds"
    POST "/v1/builders/{group}/calls" call_builder(group) with BuildMessage -> BuildMessage;
    "Show where releases are built"
    GET "/v1/build-directories/{group}" build_directory(group) -> PathBuf;
    "Check the configuration, and start the daemon again with it"
    POST "/v1/reload" reload() -> Accepted;
    "Make a link that signs in to the web page"
    POST "/v1/web/links" make_link() with AdminRequest -> SignInLink;
    "Send a test to each destination"
    POST "/v1/notifications/trials" try_notifications() with AdminRequest -> Vec<NotificationTestResult>;

    // Endpoints for clients outside the mesh. That port's other endpoints are defined by hand
    // below, because they send files or are called before the client has verified the server.
    "Preview a rollout, within the rights of a key"
    POST "/v1/plan" plan_from_outside() with RemotePlanRequest -> RolloutPlan;
    "Draft the order to deploy a release"
    POST "/v1/drafts" draft() with DraftRequest -> CommandDraft;
    "Draft an order about the rollout under way"
    POST "/v1/rollouts/{group}/drafts" draft_steering(group) with RolloutCommandRequest -> Vec<u8>;
    "List the servers whose logs a key can read"
    GET "/v1/logs/{group}/servers" log_sources(group) -> LogSources;
    "Read the lines of a service with the pass of a key"
    POST "/v1/logs/{group}/servers/{name}" output_from_outside(group, name) with RemoteOutputRequest -> OutputPage;
    "Give an order that a key has signed"
    POST "/v1/orders" order_from_outside() with ExternallySignedCommand -> Accepted;
}

/// Answer that does not end, and has one [`NumberedEvent`] after the other.
#[derive(Deserialize)]
pub struct EventStreamBody;

/// Body of bytes, which are sent while they are being produced.
pub struct StreamedBody;

/// Follows the events.
pub fn event_stream() -> ApiRoute<EventsQuery, EventStreamBody> {
    ApiRoute::new(Method::GET, "/v1/events/stream", "Follow the events")
}

/// Asks a server for its certificate.
pub fn member() -> ApiRoute<(), NodeCertificate> {
    ApiRoute::new(Method::GET, "/v1/member", "Prove that this server belongs to the mesh")
}

/// Uploads a signed release. The body is a stream of [requests](crate::upload::UploadRequest), and
/// the response is that to the last one.
pub fn upload() -> ApiRoute<StreamedBody, UploadResponse> {
    ApiRoute::new(Method::POST, "/v1/uploads", "Upload a release")
}

/// Uploads sources. Like [`upload`], but each request is in a signed call to the server that builds.
pub fn upload_sources() -> ApiRoute<StreamedBody, UploadResponse> {
    let summary =
        "Pass uploaded sources on to the server that builds. The content is only for baton itself";
    ApiRoute::new(Method::POST, "/v1/builders/{group}/uploads", summary)
}
