// The search, which runs in the browser on an index that is built with the site.

import type { DefaultTheme } from 'vitepress'

/**
 * Ranks the pages that teach above those that list or justify. VitePress sends this function's text
 * to the browser, so it cannot use anything outside itself.
 */
function weighPage(address: string): number {
  const weights: Record<string, number> = { concepts: 1.5, guides: 1, operate: 1, start: 0.8, reference: 0.5 }
  const folder = address.split('#')[0].split('/').at(-2)!
  return weights[folder] ?? 0.3
}

export const search: DefaultTheme.Config['search'] = {
  provider: 'local',
  options: {
    detailedView: true,
    miniSearch: {
      searchOptions: {
        boostDocument: weighPage,
        // A short word is one letter away from too many others: lock, look, lack, clock.
        fuzzy: (term) => (term.length > 5 ? 0.2 : false),
      },
    },
  },
}
