// htmx replaces #live every two seconds. This script keeps the refresh from disturbing a user who reads or types.
const CLOSED_UPDATES = 8;
const REPEAT_MILLISECONDS = 2000;
let isPressed = false;
let scrolled = [];

for (const name of ["pointerdown", "pointerup", "pointercancel", "contextmenu"]) {
  document.addEventListener(name, () => (isPressed = name === "pointerdown"));
}

function isInUse(live) {
  const selection = getSelection();
  return isPressed || live.querySelector("details[open]") || (!selection.isCollapsed && live.contains(selection.anchorNode));
}

// A closed question stays in place while an open one is below it, so that no "yes" button moves under the user's finger.
function updateQuestions(fresh) {
  const section = document.getElementById("questions");
  if (!section) return;
  for (const card of section.children) {
    const isClosed = !fresh.getElementById(card.id);
    card.classList.toggle("closed", isClosed);
    card.querySelectorAll("button").forEach((button) => (button.disabled = isClosed));
    card.closedUpdates = isClosed ? (card.closedUpdates ?? 0) + 1 : 0;
  }
  const isStale = (card) => card?.closedUpdates > CLOSED_UPDATES && !card.querySelector("textarea")?.value;
  while (isStale(section.lastElementChild)) section.lastElementChild.remove();
  for (const card of fresh.querySelectorAll(".question")) {
    if (document.getElementById(card.id) || section.children.length >= (section.dataset.cardsMax ?? Infinity)) continue;
    card.classList.add("new"); // A new card briefly ignores taps, which were aimed at the content it displaced.
    setTimeout(() => card.classList.remove("new"), 700);
    section.append(card);
  }
}

// While a form is open, the page stands still. Only the task's state changes, because the user decides by it.
function updateState(fresh) {
  const [shown, current] = [document, fresh].map((page) => page.querySelector("#live > .head .state"));
  if (!shown || !current || shown.isEqualNode(current)) return;
  shown.replaceWith(current);
  document.querySelector(".next")?.classList.add("outdated");
}

// An update leads to the sign-in page when the sign-in has expired, unless that would lose the user's text.
document.addEventListener("htmx:beforeOnLoad", (event) => {
  const fields = document.querySelectorAll("main form[method=post] :is(textarea, input:not([type]))");
  const isHeld = event.detail.xhr.getResponseHeader("HX-Redirect") && [...fields].some((field) => field.value);
  document.getElementById("signed-out").hidden = !isHeld;
  if (isHeld) event.preventDefault();
});

// The application around a mounted page may let browsers cache every response, so each refresh has a new address.
document.addEventListener("htmx:configRequest", ({ detail }) => {
  if (detail.verb === "get") detail.parameters._ = Date.now();
});

document.addEventListener("htmx:beforeSwap", ({ detail }) => {
  if (detail.target.id !== "live" || !detail.shouldSwap) return;
  const fresh = new DOMParser().parseFromString(detail.serverResponse, "text/html");
  if (isInUse(detail.target)) {
    detail.shouldSwap = false;
    updateState(fresh);
    return;
  }
  updateQuestions(fresh);
  scrolled = [...detail.target.querySelectorAll(".long")].map((box) => [box.id, box.scrollTop]);
});

document.addEventListener("htmx:afterSwap", () => {
  for (const [id, top] of scrolled) document.getElementById(id)?.scrollTo(0, top);
});

document.addEventListener("htmx:afterRequest", ({ detail }) => {
  document.getElementById("offline").hidden = detail.xhr.status === 200;
  const cause = detail.xhr.status === 503 ? "the database is unavailable" : "its last request failed";
  document.querySelector("#offline span").textContent = cause;
});

// A bulk action sends each batch once. It is safe to repeat after an outage, but a refusal must be shown in full.
document.addEventListener("htmx:afterRequest", ({ detail: { elt: form, xhr } }) => {
  if (form.id !== "batch" || xhr.status === 200) return;
  if (xhr.status === 0 || xhr.status >= 500) setTimeout(() => htmx.trigger(form, "repeat"), REPEAT_MILLISECONDS);
  else form.submit();
});

// A form that the Back button restores would count as its first submission again, and do nothing.
window.addEventListener("pageshow", (event) => {
  if (event.persisted && document.querySelector("#live input[name=nonce]")) location.reload();
});

// Back loads the Send form anew, and the browser restores its text. Only an unchanged text gets the last nonce again.
let lastSent = performance.getEntriesByType("navigation")[0]?.type === "back_forward" ? history.state : null;
document.addEventListener("submit", ({ target: form }) => {
  if (form.id !== "send") return;
  const content = JSON.stringify([...new FormData(form)].filter(([name]) => name !== "form" && name !== "nonce"));
  const { nonce } = form.elements;
  if (lastSent) nonce.value = lastSent.content === content ? lastSent.nonce : crypto.getRandomValues(new Uint32Array(3)).join("-");
  lastSent = { content, nonce: nonce.value };
  history.replaceState(lastSent, "");
});

// On a phone, the filters would fill the first screen.
document.addEventListener("DOMContentLoaded", () => {
  if (matchMedia("(max-width: 44rem)").matches) document.querySelector("#filters:not([data-refused])")?.removeAttribute("open");
});
