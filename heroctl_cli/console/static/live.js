// Refreshes the page every few seconds, and immediately when something changes. Typed text and
// selections are preserved, because only the nodes that differ are replaced. A hidden tab does not
// refresh, because all tabs share the browser's limit of six connections.
const REFRESH_INTERVAL_MS = 5000, MIN_PAUSE_MS = 300, STALE_AFTER_MS = 10000, REACTION_MS = 1000, NOTICE_MS = 10000;
const LIVE_SELECTORS = ['title', 'link[rel=icon]', '.rail', 'main']; // Elements added by browser extensions are kept.

let lastResponseMs = Date.now(), actionsChangedMs = -Infinity, ignoredClickMs = -Infinity, changes = null, isRefreshRequested = false, endWait = () => {};
export const requestRefresh = () => { isRefreshRequested = true; endWait(); };

const showError = message => { document.querySelector('#stale span').textContent = message; };

async function refreshPage() {
  const response = await fetch(location, { signal: AbortSignal.timeout(3 * STALE_AFTER_MS) });
  if (response.url !== location.href.split('#')[0]) return requestRefresh(); // The URL changed during the request.
  const page = new DOMParser().parseFromString(await response.text(), 'text/html');
  if (!page.getElementById('menu')) return showError(page.querySelector('h1').textContent);
  lastResponseMs = Date.now();
  const forms = listActions(document), nextForms = listActions(page);
  const isChanged = (form, at) => !form.isEqualNode(nextForms[at] ?? null);
  // A button must do what it said when the user went for it. The cluster refuses an outdated form.
  if (forms.some((form, at) => form.matches(':hover, :focus-within') && isChanged(form, at))) {
    return showChangeNotice('Something on this page has changed. Move away from the button to update it.');
  }
  if (performance.now() - ignoredClickMs > NOTICE_MS) showChangeNotice('');
  if (forms.some(isChanged)) actionsChangedMs = performance.now();
  // What the user has expanded stays expanded, even if it moves.
  for (const { id } of document.querySelectorAll('details[open]')) page.getElementById(id)?.setAttribute('open', '');
  for (const part of LIVE_SELECTORS) patchNode(document.querySelector(part), page.querySelector(part));
}

const listActions = page => [...page.querySelectorAll('form[method=post]')];

function showChangeNotice(text) {
  Object.assign(document.getElementById('changed'), { textContent: text, hidden: !text });
}

// A click right after the buttons changed was meant for the previous ones.
document.addEventListener('submit', event => {
  if (event.target.method !== 'post' || performance.now() - actionsChangedMs > REACTION_MS) return;
  event.preventDefault();
  ignoredClickMs = performance.now();
  showChangeNotice('The page changed just before your click, so nothing was done. Check it, then click again.');
});

function patchNode(old, next) {
  if (old.isEqualNode(next)) return;
  if (old.nodeName !== next.nodeName) return old.replaceWith(next);
  if (old.nodeType !== Node.ELEMENT_NODE) { old.nodeValue = next.nodeValue; return; }
  for (const { name } of [...old.attributes]) if (!next.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  if (old.type === 'radio') old.checked = next.hasAttribute('checked'); // The selection follows its row when rows move.
  const nodes = [...old.childNodes], wanted = [...next.childNodes];
  wanted.forEach((node, at) => nodes[at] ? patchNode(nodes[at], node) : old.append(node));
  nodes.slice(wanted.length).forEach(node => node.remove());
}

function watchChanges() {
  changes?.close();
  const { watch } = document.body.dataset;
  changes = document.hidden || !watch ? null : new EventSource(`/changes?prefix=${encodeURIComponent(watch)}`);
  changes?.addEventListener('message', requestRefresh);
}

setInterval(() => {
  const stale = document.getElementById('stale');
  stale.querySelector('time').textContent = new Date(lastResponseMs).toISOString().slice(11, 16);
  stale.hidden = document.hidden || Date.now() - lastResponseMs < STALE_AFTER_MS;
}, 1000);

document.addEventListener('visibilitychange', () => { watchChanges(); requestRefresh(); });
watchChanges();

async function refreshForever() {
  for (;;) {
    if (!isRefreshRequested) await new Promise(done => { endWait = done; setTimeout(done, REFRESH_INTERVAL_MS); });
    isRefreshRequested = false;
    if (document.hidden) continue;
    await refreshPage().catch(({ name }) => { if (name === 'TypeError') showError('heroctl ui has stopped: no response'); });
    await new Promise(done => setTimeout(done, MIN_PAUSE_MS));
    document.dispatchEvent(new Event('refreshed'));
  }
}

refreshForever();
