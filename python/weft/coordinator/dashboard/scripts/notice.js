// The state in the header, and the notice that says where to go when this coordinator cannot show the cluster.
const showState = (text, tone) => {
  say("state", text, tone);
  document.body.classList.toggle("stale", !isLive);
  const name = known.cluster && (known.cluster.name ?? "no cluster yet");
  document.title = listed([tone !== "good" && (isLive ? "trouble" : "not live"), name, "Weft"], " · ");
};

// A link to another coordinator's page. Like Weft's clients, it never takes the token from HTTPS to HTTP.
const coordinatorLink = (address) => {
  const item = make("li", address);
  if (!/^https?:/.test(address)) return item;
  const keepsToken = token && (address.startsWith("https:") || location.protocol === "http:");
  const link = make("a", address);
  link.href = `${address.replace(/\/$/, "")}/ui${keepsToken ? `#token=${encodeURIComponent(token)}` : ""}`;
  item.replaceChildren(link);
  return item;
};

const showNotice = (text, addresses) => {
  say("notice-text", text);
  const wanted = make("ul");
  wanted.id = "notice-links";
  wanted.append(...addresses.map(coordinatorLink));
  // Unchanged links stay, so that a retry does not take their focus.
  if (!wanted.isEqualNode(at("notice-links"))) at("notice-links").replaceWith(wanted);
  at("notice").hidden = false;
};

const explainFollower = (refusal) => {
  at("shown").hidden = true;
  say("about", "");
  showState("not the writer", "warn");
  if (refusal.writer) {
    showNotice("This coordinator is a follower. Only the writer knows the cluster's health:", [refusal.writer]);
  } else {
    showNotice(`This page waits for a writer: ${refusal.message}`, []);
  }
};

const explainFailure = (error, heardAtMs) => {
  showState(`${causeOf(error)}; retrying`, "bad");
  if (heardAtMs === null) return;
  // The coordinator that sent the overview lists itself first.
  const others = (known.coordinators ?? []).slice(1).filter((one) => !one.is_removed);
  const text = listed([
    `Its last update was at ${timeOfDay(heardAtMs)}.`,
    others.length && "Another coordinator may have taken over:",
  ], " ");
  if (others.length || !at("shown").hidden) showNotice(text, others.map((one) => one.address));
};
