// Keeps the text of the editor from being lost.
import { fetchPage } from './live.js';

const form = document.querySelector('form.editor'), notice = document.getElementById('unsent');
const hasUnsavedText = () => 'unsaved' in form.dataset || form.value.value !== form.value.defaultValue;
let isLeaving = false;

addEventListener('beforeunload', event => {
  if (!isLeaving && hasUnsavedText()) event.preventDefault();
  isLeaving = false;
});
// With a modifier key, Cancel opens elsewhere and the text stays here.
form.querySelector('a').addEventListener('click', ({ altKey, ctrlKey, metaKey, shiftKey }) => {
  isLeaving = !(altKey || ctrlKey || metaKey || shiftKey);
});

// Neither the browser's error page nor the login page has the text, so check the console first.
// A restarted console also has a new form token.
form.addEventListener('submit', async event => {
  event.preventDefault();
  const page = await fetchPage({ isFrameOnly: true }).catch(() => null);
  const token = page?.body.dataset.token;
  notice.querySelector('.port').textContent = location.port;
  notice.hidden = Boolean(token);
  if (!token) return notice.scrollIntoView({ block: 'center' });
  form.token.value = token;
  isLeaving = true;
  form.submit();
});
