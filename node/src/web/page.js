// Keeps the page current, and gives the orders of a person who has signed in. The daemon renders everything.

const byId = (id) => document.getElementById(id);
const main = byId("main");
// A private page shows the mesh only after a sign-in.
const isPrivate = document.body.classList.contains("private");
const invitation = isPrivate && main.innerHTML;

// --- Updates ---------------------------------------------------------------------------------------------------------

// The daemon sends an event about once a second, or more often. A lost network causes no error, only silence.
const SILENT_MS = 6000;
const RECONNECT_MS = 2000;

let source;
let timer;
let updatedAt = new Date();

function connect() {
  disconnect();
  // A browser allows six connections to a host, so hidden tabs give theirs up. Their titles cannot stay current.
  if (document.hidden) {
    document.title = document.title.replace(/^[^·]*· (?=.*·)/, "");
    return;
  }
  if (isPrivate && !session) {
    main.innerHTML = invitation;
    document.title = "Sign in · baton";
    document.body.classList.remove("offline");
    for (const id of ["connection", "verdict-aloud", "mesh", "node"]) say(id, "");
    say("sign-in-reason", signOutReason);
    return;
  }
  const { signal } = (source = new AbortController());
  const ended = () => signal.aborted || lose();
  listen(signal).then(ended, ended);
  timer = setTimeout(lose, SILENT_MS);
}

// An EventSource cannot send the token, and in its address the token would reach the logs of proxies.
async function listen(signal) {
  const headers = session ? { Authorization: `Bearer ${session.token}` } : {};
  const response = await fetch(`/live?page=${encodeURIComponent(location.pathname)}`, { headers, signal });
  if (response.status === 403) setSession(null, FORGOTTEN);
  if (!response.ok) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    const lines = (rest + read.value).split("\n");
    rest = lines.pop();
    for (const line of lines) if (line.startsWith("data:")) update(JSON.parse(line.slice("data:".length)));
  }
}

function disconnect() {
  source?.abort();
  clearTimeout(timer);
}

function lose() {
  disconnect();
  document.body.classList.add("offline");
  document.title = "No connection · baton";
  say("connection", `No connection to ${byId("node").textContent || "this server"}. The page shows the state of ${updatedAt.toLocaleTimeString()}, and keeps trying.`);
  say("verdict-aloud", "");
  timer = setTimeout(connect, RECONNECT_MS);
}

function update({ title, mesh, node, order, changed }) {
  clearTimeout(timer);
  timer = setTimeout(lose, SILENT_MS);
  updatedAt = new Date();
  document.body.classList.remove("offline");
  document.title = title;
  say("connection", "");
  say("mesh", mesh ?? "");
  say("node", node ?? "");
  say("verdict-aloud", title.split(" · ")[0]);
  const sections = document.createElement("main");
  for (const id of order) {
    const template = document.createElement("template");
    template.innerHTML = changed[id] ?? "<div data-unchanged></div>";
    template.content.firstChild.id = id;
    sections.append(template.content);
  }
  complete(sections);
  morphChildren(main, sections);
}

// Screen readers repeat a text whenever it is set.
function say(id, text) {
  if (byId(id).textContent !== text) byId(id).textContent = text;
}

// Changes a node only where it differs, so that the focus, a selection and the place of a screen reader stay.
function morph(old, next) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== next.nodeValue) old.nodeValue = next.nodeValue;
    return;
  }
  if (next.hasAttribute("data-unchanged") || old.isEqualNode(next)) return;
  for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  morphChildren(old, next);
}

function morphChildren(old, next) {
  const children = [...next.childNodes];
  const ids = new Set(children.map((child) => child.id));
  for (const child of [...old.children]) if (child.id && !ids.has(child.id)) child.remove();
  let place = old.firstChild;
  for (const child of children) {
    const isAlike = (node) => node?.nodeName === child.nodeName && node.id === child.id;
    const match = child.id ? [...old.children].find(isAlike) : isAlike(place) && place;
    if (match) morph(match, child);
    if (match && match === place) place = place.nextSibling;
    else old.insertBefore(match || child, place);
  }
  while (place) {
    const rest = place.nextSibling;
    place.remove();
    place = rest;
  }
}

const times = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

// Adds local times, and the labels that the cells of a table show on a phone.
function complete(root) {
  for (const cell of root.querySelectorAll("td")) cell.dataset.label = cell.closest("table").rows[0].cells[cell.cellIndex].textContent;
  for (const time of root.querySelectorAll("time")) time.textContent = times.format(new Date(time.dateTime));
}

// --- Session ---------------------------------------------------------------------------------------------------------

let session;
let sessionTimer;
let signOutReason = "";

const FORGOTTEN = "Your sign-in has ended: the daemon was restarted, or many others have signed in since.";

function setSession(next, reason = "") {
  session = next?.until > Date.now() ? next : null;
  signOutReason = next && !session ? "Your sign-in has expired." : reason;
  if (signOutReason && !isPrivate) tell(signOutReason);
  document.body.classList.toggle("signed-out", !session);
  sessionStorage.setItem("session", JSON.stringify(session));
  document.body.classList.toggle("signed-in", Boolean(session));
  byId("person").textContent = session ? `Signed in as ${session.person}` : "";
  clearTimeout(sessionTimer);
  if (session) sessionTimer = setTimeout(setSession, session.until - Date.now(), { until: 0 });
  if (isPrivate) connect();
}

async function call(method, path, body) {
  const headers = { "Content-Type": "application/json", Authorization: `Bearer ${session?.token}` };
  const response = await fetch(path, { method, headers, body: JSON.stringify(body) }).catch(() => {
    throw new Error("this server does not answer, so it is not known whether that was done");
  });
  const answer = await response.json().catch(() => ({ error: `the answer has status ${response.status}` }));
  if (response.ok) return answer;
  if (response.status === 403 && path !== "/session") setSession(null, FORGOTTEN);
  throw new Error(answer.error);
}

let messageTimer;

function tell(text) {
  say("message", text);
  clearTimeout(messageTimer);
  messageTimer = setTimeout(() => say("message", ""), 15000);
}

async function signIn() {
  const code = new URLSearchParams(location.hash.slice(1)).get("sign-in");
  if (!code) return;
  history.replaceState(null, "", location.pathname);
  try {
    const answer = await call("POST", "/session", { code });
    setSession({ ...answer, until: Date.now() + answer.seconds * 1000 });
  } catch (error) {
    tell(`Cannot sign in: ${error.message}`);
  }
}

async function signOut() {
  await call("DELETE", "/session").catch((error) => tell(error.message));
  setSession(null);
  main.focus();
}

// --- Orders ----------------------------------------------------------------------------------------------------------

const dialog = byId("confirmation");

// Order that the dialog asks about. It is a copy, as the button changes with the rollout.
let asked;

function ask(button) {
  asked = { ...button.dataset, label: button.textContent };
  say("question", asked.question);
  say("effect", asked.effect);
  say("confirm", asked.label);
  say("pending", "");
  say("refusal", "");
  dialog.showModal();
}

async function give() {
  if (asked.isSent) return;
  const { group, order, state, label } = (asked = { ...asked, isSent: true });
  say("pending", "Waiting for a majority of the voters to accept this…");
  say("refusal", "");
  try {
    await call("POST", `/actions/${group}`, { order, state });
    dialog.close();
    tell(`${label}: the mesh has accepted your command for ${group}.`);
  } catch (error) {
    asked.isSent = false;
    say("pending", "");
    say("refusal", error.message);
    if (!dialog.open) tell(`${label} on ${group}: ${error.message}`);
  }
}

main.addEventListener("click", ({ target }) => target.dataset.order && ask(target));
byId("confirm").addEventListener("click", give);
byId("cancel").addEventListener("click", () => dialog.close());
byId("sign-out").addEventListener("click", signOut);
document.addEventListener("visibilitychange", connect);
addEventListener("hashchange", signIn);

complete(main);
setSession(JSON.parse(sessionStorage.getItem("session")));
signIn();
if (!isPrivate) connect();
