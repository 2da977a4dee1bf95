// Guards the forms that change something. It is not a module, so it runs before a button is shown.

// The second half of a double click may land on the next page, where it was meant for nothing.
document.addEventListener('click', event => {
  if (event.detail > 1 && event.target.closest('form[method=post] button')) event.preventDefault();
});

// The console takes equal submissions for a double click, unless they come from different pages.
document.addEventListener('formdata', ({ target, formData }) => {
  if (target.method === 'post') formData.set('page', performance.timeOrigin);
});
