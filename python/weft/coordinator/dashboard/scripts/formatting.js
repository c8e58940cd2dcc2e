const whole = new Intl.NumberFormat("en");
const count = (number) => whole.format(number < 10 ? Math.round(number * 10) / 10 : Math.round(number));
const size = (bytes) => {
  let unit = 0;
  while (bytes >= 1024 && unit < 5) { bytes /= 1024; unit += 1; }
  return `${unit && bytes < 100 ? bytes.toFixed(1) : Math.round(bytes)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][unit]}`;
};
const many = (number, one, more = one + "s") => `${count(number)} ${number === 1 ? one : more}`;
