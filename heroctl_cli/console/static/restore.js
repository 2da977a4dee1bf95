// The restore panel of the backups page: the user's choice, and the results that take long to compute.
import { requestRefresh } from './live.js';

// Changing a field of a data-live form updates the URL and refreshes the page.
document.addEventListener('change', ({ target }) => {
  const form = target.closest('form[data-live]');
  if (!form) return;
  history.replaceState(null, '', `?${new URLSearchParams(new FormData(form))}`);
  requestRefresh();
});

// A data-prefetch link starts a slow computation. Fetch it in the background, then refresh the page.
const prefetching = new Set();
function prefetchLinks() {
  for (const { href } of document.querySelectorAll('a[data-prefetch]')) {
    if (!prefetching.has(href)) fetch(href).then(requestRefresh, () => {}).then(() => prefetching.delete(href));
    prefetching.add(href);
  }
}

document.addEventListener('refreshed', prefetchLinks);
prefetchLinks();
