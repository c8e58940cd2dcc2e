// Numbers, times and the coordinator's words, as they are shown.
const ABSENT = "–";
const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
const DAY_MS = 24 * HOUR_MS;
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

const whole = new Intl.NumberFormat("en");
const count = (number) => whole.format(number < 10 ? Math.round(number * 10) / 10 : Math.round(number));
const many = (number, one, more = one + "s") => `${count(number)} ${number === 1 ? one : more}`;
const percent = (share) => `${Math.round(share * 100)}%`;
const shareOf = (part, total) => (total ? Math.min(1, part / total) : 0);
const timeOfDay = (ms) => new Date(ms).toLocaleTimeString("en-GB");

// Joins the phrases that apply.
const listed = (phrases, separator = ", ") => phrases.filter(Boolean).join(separator);

const size = (bytes) => {
  let unit = 0;
  while (bytes >= 1024 && unit < UNITS.length - 1) {
    bytes /= 1024;
    unit += 1;
  }
  return `${unit && bytes < 100 ? bytes.toFixed(1) : Math.round(bytes)} ${UNITS[unit]}`;
};

const duration = (ms) => {
  if (ms < MINUTE_MS) return "< 1 min";
  if (ms < HOUR_MS) return `${Math.floor(ms / MINUTE_MS)} min`;
  if (ms < DAY_MS) return many(Math.floor(ms / HOUR_MS), "hour");
  return many(Math.floor(ms / DAY_MS), "day");
};

// The coordinator knows the last use only to an hour.
const lastUse = (item) => {
  if (item.holders.length) return "in use";
  if (item.idle_ms === null) return "unknown";
  if (item.idle_ms < HOUR_MS) return "within the last hour";
  return `${duration(item.idle_ms)} ago`;
};

const TONES = {
  good: ["healthy", "online", "writer", "follower"],
  warn: ["degraded", "unknown", "draining", "suspect", "loses data"],
  bad: ["lost", "unreachable", "failed", "offline", "isolated"],
};

// A word that is not listed gets no colour.
const toneOf = (word) => Object.keys(TONES).find((tone) => TONES[tone].includes(word)) ?? "quiet";
