// The app's admin pages are in English, but Django serves its JavaScript catalog in the user's language.
if (window.django?.catalog) {
  django.catalog = {};
  // The date picker must use a format that forms accept in every language.
  Object.assign(django.formats, { DATE_INPUT_FORMATS: ["%Y-%m-%d"], TIME_INPUT_FORMATS: ["%H:%M:%S"] });
}
