// The search, which runs in the browser on an index that is built with the site.

import type { DefaultTheme } from 'vitepress'

/**
 * Ranks the pages that teach above those that list or justify, and a page whose title has the term first.
 * VitePress sends this function's text to the browser, so it cannot use anything outside itself.
 */
function weighSection(address: string, term: string, section?: Record<string, unknown>): number {
  const weights: Record<string, number> = { concepts: 1.5, guides: 1, operate: 1, start: 0.8, reference: 0.5 }
  const folder = address.split('#')[0].split('/').at(-2)!
  const isTop = Array.isArray(section?.titles) && section.titles.length === 0 // it has no heading above it
  const isSubject = isTop && String(section?.title).toLowerCase().includes(term)
  return (weights[folder] ?? 0.3) * (isSubject ? 3 : 1)
}

export const search: DefaultTheme.Config['search'] = {
  provider: 'local',
  options: {
    detailedView: true,
    miniSearch: {
      // Headings are often plural, and queries singular.
      options: { processTerm: (term) => term.toLowerCase().replace(/(?<=[a-z]{3}[^s])s$/, '') },
      searchOptions: {
        boostDocument: weighSection,
        // A short word is one letter away from too many others: lock, look, lack, clock.
        fuzzy: (term) => (term.length > 5 ? 0.2 : false),
      },
    },
  },
}
