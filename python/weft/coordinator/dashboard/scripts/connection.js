// Follows the overview's stream, and connects again when it ends. At most one stream or retry exists at a time.
const SILENT_MS = 10_000;
const PAUSES_MS = [500, 1000, 2000, 5000];
let isLive = false;
let heardAtMs = null;
let failures = 0;
let stream = null;
// Until the next attempt; or while there is a stream, until it counts as dead.
let timer = null;

const setTimer = (action, ms) => {
  clearTimeout(timer);
  timer = setTimeout(action, ms);
};

// The coordinator sends a part every second. A connection that is silent for much longer is dead.
const expectPart = () => setTimer(() => disconnect(new Error(NO_ANSWER)), SILENT_MS);

const takePart = (part) => {
  expectPart();
  isLive = true;
  heardAtMs = Date.now();
  failures = 0;
  showOverview(part);
  const { troubles } = known.cluster;
  showState(troubles.join(", ") || "live", troubles.length ? "bad" : "good");
  at("notice").hidden = true;
  refreshViews();
};

const readParts = async (answer, signal) => {
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done || signal.aborted) return;
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    for (const event of events) {
      if (event.startsWith("data: ")) takePart(JSON.parse(event.slice("data: ".length)));
    }
  }
};

const stopStream = () => {
  clearTimeout(timer);
  stream?.abort();
  isLive = false;
  for (const view of VIEWS) view.cancel();
};

const disconnect = (error) => {
  stopStream();
  forgetHealth(error);
  if (error.needsToken) {
    askForToken(token ? "The coordinator does not accept this token." : "This coordinator requires a token.");
    return;
  }
  if (error.isFromFollower) explainFollower(error);
  else explainFailure(error, heardAtMs);
  setTimer(connect, PAUSES_MS[Math.min(failures, PAUSES_MS.length - 1)]);
  failures += 1;
};

const connect = async () => {
  stopStream();
  const flaw = flawOfToken();
  if (flaw) {
    askForToken(flaw);
    return;
  }
  stream = new AbortController();
  const { signal } = stream;
  expectPart();
  let ending = new Error(NO_ANSWER);
  try {
    await readParts(await request("overview", signal, "text/event-stream"), signal);
  } catch (error) {
    ending = error;
  }
  // The caller that aborted the stream has decided what follows.
  if (!signal.aborted) disconnect(ending);
};

takeTokenFromLink();
connect();
