// The token comes from the part of the link after `#`, which browsers do not send, or from the form.
const TOKEN_KEY = "weft-token";
let token = sessionStorage.getItem(TOKEN_KEY) ?? "";

const setToken = (value) => {
  token = value.trim();
  sessionStorage.setItem(TOKEN_KEY, token);
};

// Takes the token out of the address bar and the history. Returns whether the link had one.
const takeTokenFromLink = () => {
  // A plus belongs to the token, and is no space.
  const given = new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B")).get("token");
  if (!given) return false;
  setToken(given);
  history.replaceState(null, "", location.pathname);
  return true;
};

// Why the token cannot be sent in a header, or null if it can.
const flawOfToken = () => {
  const character = token.match(/[^!-~]/u)?.[0];
  if (!character) return null;
  const advice = "Copy it again from the terminal.";
  if (character === "…") return `This token contains an ellipsis (…), so it was cut short. ${advice}`;
  if ("“”„‘’".includes(character)) return `This token contains a curly quote (${character}). ${advice}`;
  if (/\s/.test(character)) return `This token contains a space or a line break. ${advice}`;
  const code = character.codePointAt(0).toString(16).toUpperCase().padStart(4, "0");
  return `This token contains the character U+${code} “${character}”, which no token has. ${advice}`;
};

const askForToken = (why) => {
  setToken("");
  showState("token required", "warn");
  say("why", why);
  say("about", "");
  at("shown").hidden = true;
  at("notice").hidden = true;
  at("ask").hidden = false;
  at("token").focus();
};

const useNewToken = () => {
  at("token").value = "";
  at("ask").hidden = true;
  isLive = false;
  showState("connecting", "quiet");
  connect();
};

at("ask").addEventListener("submit", (event) => {
  event.preventDefault();
  setToken(at("token").value);
  useNewToken();
});

// A link that differs only after `#` does not load the page again.
window.addEventListener("hashchange", () => {
  if (takeTokenFromLink()) useNewToken();
});
