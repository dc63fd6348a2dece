// The view and its parameters are in the fragment of the URL, so links and the back button work.

export const query = (params) => String(new URLSearchParams(Object.entries(params).filter(([, value]) => value)));
export const href = (view, params = {}) => `#/${view}?${query(params)}`.replace(/\?$/, "");

export function route() {
  const [, view, search] = location.hash.match(/^#\/(\w*)(.*)$/) ?? [];
  return { view, params: Object.fromEntries(new URLSearchParams(search)) };
}
