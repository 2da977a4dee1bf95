// Everything works without this file; it only makes the copy buttons work.
const announcement = document.getElementById('announcement');

document.addEventListener('click', async ({ target }) => {
  const button = target.closest('[data-copy]');
  if (!button) return;
  const code = button.parentElement.querySelector('code');
  const name = button.firstChild;
  try {
    await navigator.clipboard.writeText(code.textContent);
    name.data = announcement.textContent = 'Copied';
  } catch {
    getSelection().selectAllChildren(code);
    name.data = announcement.textContent = 'Selected';
  }
  setTimeout(() => { name.data = 'Copy'; announcement.textContent = ''; }, 2000);
});
