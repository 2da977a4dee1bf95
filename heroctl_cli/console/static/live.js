// Refreshes the page every few seconds, and immediately when something changes. Typed text and
// selections are preserved, because only the nodes that differ are replaced. A hidden tab does not
// refresh, because all tabs share the browser's limit of six connections.
const REFRESH_INTERVAL_MS = 5000, MIN_PAUSE_MS = 300, STALE_AFTER_MS = 10000, REACTION_MS = 1000, NOTICE_MS = 10000;
// Elements added by browser extensions are kept.
const FRAME_SELECTORS = ['link[rel=icon]', '.rail', '#done'], CONTENT_SELECTORS = ['title', 'main'];
const isLive = page => 'live' in page.body.dataset;
const isFrameOnly = !isLive(document);

let lastResponseMs = Date.now(), actionsChangedMs = -Infinity, ignoredClickMs = -Infinity, changes = null, isRefreshRequested = false, endWait = () => {};
export const requestRefresh = () => { isRefreshRequested = true; endWait(); };

// Returns null if the URL changed during the request.
export async function fetchPage({ isFrameOnly }) {
  const headers = isFrameOnly ? { Prefer: 'return=minimal' } : {};
  const response = await fetch(location, { headers, signal: AbortSignal.timeout(3 * STALE_AFTER_MS) });
  const page = new DOMParser().parseFromString(await response.text(), 'text/html');
  return response.url === location.href.split('#')[0] ? page : null;
}

const hasData = page => page.getElementById('menu') !== null;

// The data stays on the page, but nothing may still say that the cluster is healthy.
function showStaleNotice(reason) {
  const notice = document.getElementById('stale');
  notice.querySelector('span').textContent = reason;
  notice.querySelector('time').textContent = new Date(lastResponseMs).toISOString().slice(11, 16);
  notice.hidden = false;
  Object.assign(document.querySelector('.cluster .state') ?? {}, { className: 'state bad', textContent: 'Not connected' });
  document.querySelector('.seen')?.setAttribute('hidden', '');
  document.querySelector('link[rel=icon]').setAttribute('href', '/static/icon-trouble.svg');
  if (!isFrameOnly) document.title = `${reason} – HeroCtl`;
}

async function refreshPage() {
  const page = await fetchPage({ isFrameOnly });
  if (!page) return requestRefresh();
  if (!hasData(page) && (hasData(document) || isFrameOnly || !isLive(page))) return showStaleNotice(page.querySelector('h1').textContent);
  if (!isFrameOnly && !isLive(page)) return location.reload(); // An editor replaces an error page.
  lastResponseMs = Date.now();
  document.getElementById('stale').hidden = true;
  patchParts(page, FRAME_SELECTORS);
  if (!isFrameOnly) refreshContent(page);
}

function refreshContent(page) {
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
  patchParts(page, CONTENT_SELECTORS);
  if (document.body.dataset.watch === page.body.dataset.watch) return;
  document.body.dataset.watch = page.body.dataset.watch;
  watchChanges();
}

function patchParts(page, selectors) {
  for (const part of selectors) patchNode(document.querySelector(part), page.querySelector(part));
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

document.addEventListener('visibilitychange', () => { watchChanges(); requestRefresh(); });
watchChanges();

async function refreshForever() {
  for (;;) {
    if (!isRefreshRequested) await new Promise(done => { endWait = done; setTimeout(done, REFRESH_INTERVAL_MS); });
    isRefreshRequested = false;
    if (document.hidden) continue;
    const silence = setTimeout(showStaleNotice, STALE_AFTER_MS, 'No response from the cluster');
    await refreshPage().catch(({ name }) => { if (name === 'TypeError') showStaleNotice('heroctl ui has stopped: no response'); });
    clearTimeout(silence);
    await new Promise(done => setTimeout(done, MIN_PAUSE_MS));
    document.dispatchEvent(new Event('refreshed'));
  }
}

refreshForever();
