const TONE = { online: "good", ready: "good", joining: "quiet", planned: "quiet", deleting: "quiet", draining: "warn",
  suspect: "warn", offline: "bad", damaged: "bad", failed: "bad" };

// Rows are kept and changed in place, so that the reader's place, selection and focus stay.
const fill = (body, rows, keyOf, cellsOf) => {
  const before = new Map([...body.children].map((row) => [row.dataset.key, row]));
  let next = body.firstElementChild;
  for (const one of rows) {
    const key = keyOf(one);
    let row = before.get(key);
    const cells = cellsOf(one);
    if (row) before.delete(key);
    else {
      row = make("tr");
      row.dataset.key = key;
      for (const cell of cells) {
        const made = make("td", undefined, cell.number ? "number" : "");
        made.dataset.label = cell.label;
        row.append(made);
      }
    }
    cells.forEach((cell, place) => {
      const mark = JSON.stringify(cell);
      const target = row.children[place];
      if (target.mark === mark) return;
      target.mark = mark;
      const inside = make("div");
      if (cell.share !== undefined) {
        const bar = make("progress");
        bar.max = 1;
        bar.value = cell.share;
        bar.setAttribute("aria-label", cell.label);
        inside.append(bar);
      }
      const text = make(cell.opens ? "button" : "span", cell.text, cell.opens ? "link" : cell.tone || "");
      if (cell.opens) text.dataset.opens = cell.opens;
      inside.append(text);
      if (cell.more) {
        const more = make("div", cell.more, "quiet cut");
        more.title = cell.more;
        inside.append(more);
      }
      target.replaceChildren(inside);
    });
    if (row === next) next = row.nextElementSibling;
    else body.insertBefore(row, next);
  }
  for (const row of before.values()) row.remove();
};
