// The buttons under a long table. `onTurn` is called when they have changed `offset`.
const PAGE_ROWS = 15;

class Pages {
  offset = 0;

  constructor(id, onTurn) {
    this.bar = at(id);
    [this.previous, this.position, this.next] = this.bar.children;
    const turn = (rows) => {
      this.offset = Math.max(0, this.offset + rows);
      onTurn();
    };
    this.previous.addEventListener("click", () => turn(-PAGE_ROWS));
    this.next.addEventListener("click", () => turn(PAGE_ROWS));
  }

  // Goes back to the last page if the table has become too short for this one.
  show(total) {
    const lastPage = Math.max(0, Math.ceil(total / PAGE_ROWS) - 1);
    this.offset = Math.min(this.offset, lastPage * PAGE_ROWS);
    const end = Math.min(total, this.offset + PAGE_ROWS);
    this.bar.hidden = total <= PAGE_ROWS;
    this.position.textContent = `${count(this.offset + 1)}–${count(end)} of ${count(total)}`;
    this.previous.disabled = this.offset === 0;
    this.next.disabled = end === total;
  }
}
