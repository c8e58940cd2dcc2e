const SILENT_MS = 10000;
const PAUSES_MS = [500, 1000, 2000, 5000];
let failures = 0;

const read = async (answer, giveUp) => {
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    // The coordinator sends a part every second. A connection that is silent for longer is dead.
    const timer = setTimeout(giveUp, SILENT_MS);
    const { value, done } = await reader.read().finally(() => clearTimeout(timer));
    if (done) return;
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    for (const event of events) {
      if (!event.startsWith("data: ")) continue;
      show(JSON.parse(event.slice(6)));
      failures = 0;
      const { troubles } = known.cluster;
      tell(troubles.join(", ") || "live", troubles.length ? "bad" : "good", true);
    }
  }
};

const watch = async () => {
  const stopping = new AbortController();
  let why = "the coordinator is not responding";
  try {
    const answer = await fetch("overview", {
      headers: { Accept: "text/event-stream", ...(token && { Authorization: `Bearer ${token}` }) }, cache: "no-store", signal: stopping.signal });
    if (answer.status === 401) {
      const was = token;
      token = "";
      sessionStorage.removeItem(KEY);
      ask(was ? "The coordinator does not accept this token." : "This coordinator requires a token because it is reachable from the network.");
      return;
    }
    if (answer.ok) await read(answer, () => stopping.abort());
    else why = (await answer.json()).error || why;
  } catch (error) {
    if (!(error instanceof TypeError) && error.name !== "AbortError") why = String(error);
  }
  tell(`${why}; retrying`, "bad");
  setTimeout(watch, PAUSES_MS[Math.min(failures, PAUSES_MS.length - 1)]);
  failures += 1;
};
watch();
