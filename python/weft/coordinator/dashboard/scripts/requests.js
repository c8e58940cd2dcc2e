// Requests to the coordinator. The page is at `/`, `/ui` or `/ui/`, possibly under a proxy's prefix.
const ROOT = location.pathname.replace(/\/ui\/?$/, "/");
const ANSWER_MS = 5000;
const NO_ANSWER = "the coordinator is not responding";
at("docs").href = `${ROOT}docs`;

// An answer with an error status. One from a proxy has no JSON body.
class Refusal extends Error {
  constructor(status, body) {
    super(body.error || body.detail || `${NO_ANSWER} (HTTP ${status})`);
    this.needsToken = status === 401;
    this.isFromFollower = body.code === "NOT_THE_WRITER";
    this.isGone = status === 404 && body.code !== undefined && body.code !== "ROUTE_NOT_FOUND";
    this.writer = body.fields?.writer;
  }
}

const causeOf = (error) => {
  const isNetwork = error instanceof TypeError || ["AbortError", "TimeoutError"].includes(error.name);
  return isNetwork ? NO_ANSWER : error.message;
};

const request = async (path, signal, accept = "application/json") => {
  const headers = { Accept: accept };
  if (token) headers.Authorization = `Bearer ${token}`;
  const answer = await fetch(ROOT + path, { headers, signal, cache: "no-store" });
  if (!answer.ok) throw new Refusal(answer.status, await answer.json().catch(() => ({})));
  return answer;
};

// A part of the page that has a request of its own. It shows the answer to its newest request, or why there is none.
class View {
  #running = null;

  constructor({ path, show, showFailure }) {
    Object.assign(this, { path, show, showFailure });
  }

  // Asks again, unless an answer is still due.
  refresh() {
    if (!this.#running) this.restart();
  }

  // Asks now, and drops the answer to an earlier request.
  async restart() {
    this.cancel();
    const path = this.path();
    if (path === null || !isLive) return;
    const running = new AbortController();
    this.#running = running;
    try {
      const answer = await request(path, AbortSignal.any([running.signal, AbortSignal.timeout(ANSWER_MS)]));
      const body = await answer.json();
      if (this.#running === running) this.show(body);
    } catch (error) {
      if (this.#running !== running) return;
      this.showFailure(error);
      // The overview's stream can outlast its token, and its coordinator's term.
      if (error.needsToken || error.isFromFollower) disconnect(error);
    } finally {
      if (this.#running === running) this.#running = null;
    }
  }

  cancel() {
    this.#running?.abort();
    this.#running = null;
  }
}
