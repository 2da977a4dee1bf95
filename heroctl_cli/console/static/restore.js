// The restore panel of the backups page: the user's choice, and the results that take long to compute.
import { requestRefresh } from './live.js';

// Set parameters of a URL, and remove those that are null.
function withParameters(href, parameters) {
  const url = new URL(href);
  for (const [name, value] of Object.entries(parameters)) {
    if (value === null) url.searchParams.delete(name);
    else url.searchParams.set(name, value);
  }
  return url.href;
}

// The links to other pages of the list change at once, because the user may not wait for the refresh.
function chooseBackup(name) {
  const choice = { of: name, at: null };
  history.replaceState(null, '', withParameters(location.href, choice));
  for (const link of document.querySelectorAll('form[data-live] .pages a')) link.href = withParameters(link.href, choice);
  requestRefresh();
}

// The page follows the newest backup only until the user touches the list or the panel. A radio
// button that is already checked reports no change, so this listens for clicks.
function keepChoice({ target, type }) {
  const form = target.closest?.('form[data-live]');
  if (!form) return;
  if (type === 'click' && target.name === 'of') return chooseBackup(target.value);
  const shown = form.querySelector('[data-backup]')?.dataset.backup;
  if (shown && !new URL(location.href).searchParams.get('of')) chooseBackup(shown);
}
for (const type of ['pointerdown', 'focusin', 'click']) document.addEventListener(type, keepChoice);

// A data-prefetch link starts a slow computation, and names the parameter that asks for it. Fetch it
// in the background, then refresh the page. Only one of each kind runs at a time, because the
// browser has only six connections.
const running = new Set();
async function prefetch({ href, dataset: { prefetch: kind } }, demand) {
  if (running.has(kind)) return;
  running.add(kind);
  showRunning();
  await fetch(withParameters(href, { [kind]: demand })).then(requestRefresh, () => {});
  running.delete(kind);
  showRunning();
}

const showRunning = () => { document.body.dataset.computing = [...running].join(' '); };

// A link is due once the node has had its pause. A user who clicks it or loads the page does not wait.
document.addEventListener('refreshed', () => document.querySelectorAll('a[data-due]').forEach(link => prefetch(link, 'due')));
document.addEventListener('click', event => {
  const link = event.target.closest('a[data-prefetch]');
  if (!link) return;
  event.preventDefault();
  prefetch(link, 1);
});
document.querySelectorAll('a[data-prefetch]').forEach(link => prefetch(link, 1));

// If such a link was opened as a page, every refresh would start its computation again.
if (document.querySelector('form[data-live]')) {
  history.replaceState(null, '', withParameters(location.href, { plan: null, times: null }));
}
