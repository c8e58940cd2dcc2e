// Up to the last hour, newest at the right edge. Both axes end at round numbers.
const SPANS_MIN = [2, 10, 30, 60];
const roundCount = (most) => [2, 4, 10].map((step) => step * 10 ** Math.floor(Math.log10(most))).find((top) => top >= most);
const roundSize = (most) => 2 ** Math.ceil(Math.log2(Math.max(most, 2048)));
const GRAPHS = [
  { field: "held_bytes", title: "Memory used", round: roundSize, label: size },
  { field: "faults_per_s", title: "Remote page faults per second", round: roundCount, label: count },
  { field: "bytes_per_s", title: "Throughput", round: roundSize, label: (bytes) => `${size(bytes)}/s` },
].map((graph) => {
  const figure = at("graph").content.firstElementChild.cloneNode(true);
  figure.querySelector("figcaption").textContent = graph.title;
  at("graphs").append(figure);
  return { ...graph, figure };
});
const showHistory = (history) => {
  for (const { field, title, round, label, figure } of GRAPHS) {
    const values = history[field];
    const stepMin = history.step_ms / 60000;
    const spanMin = SPANS_MIN.find((span) => span >= (values.length - 1) * stepMin) || SPANS_MIN.at(-1);
    const most = Math.max(0, ...values);
    const top = round(Math.max(1, most));
    const x = (place) => (100 - 100 * (values.length - 1 - place) * stepMin / spanMin).toFixed(2);
    const points = values.map((one, place) => `${x(place)},${(100 - 100 * one / top).toFixed(2)}`).join(" ");
    figure.querySelector("polyline").setAttribute("points", points);
    figure.querySelector("polygon").setAttribute("points", points && `${x(0)},100 ${points} 100,100`);
    figure.querySelector("svg").setAttribute("aria-label", `${title}: at most ${label(most)} in the last ${spanMin} minutes`);
    figure.querySelector(".y").replaceChildren(...[top, top / 2, 0].map((one) => make("span", label(one))));
    figure.querySelector(".x").replaceChildren(
      ...[`${spanMin} min ago`, `${spanMin / 2} min ago`, "now"].map((one) => make("span", one)));
  }
};
