// The token comes from the part of the link after `#`, which browsers do not send, or from the form.
const KEY = "weft-token";
let token = sessionStorage.getItem(KEY) || "";
const given = new URLSearchParams(location.hash.slice(1)).get("token");
if (given) {
  token = given;
  sessionStorage.setItem(KEY, token);
  window.history.replaceState(null, "", location.pathname);
}
const ask = (why) => {
  tell("token required", "warn");
  say("why", why);
  at("ask").hidden = false;
  at("token").focus();
};
at("ask").addEventListener("submit", (event) => {
  event.preventDefault();
  token = at("token").value.trim();
  at("token").value = "";
  at("ask").hidden = true;
  sessionStorage.setItem(KEY, token);
  tell("connecting", "quiet");
  watch();
});
