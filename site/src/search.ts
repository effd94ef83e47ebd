// The search, which runs in the browser on an index that is built with the site.

import type { DefaultTheme } from 'vitepress'
import { base } from './paths.ts'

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

/** Words that lead to a page, whether or not its text has them. */
const keywords: Record<string, string> = {
  'guides/config.html': 'canary',
  'guides/datacentres.html': 'datacenter',
  'operate/doctor.html': 'troubleshooting',
  'operate/upgrade.html': 'rollback',
}

/** A part of a page, as VitePress indexes it. Its titles are the headings above it. */
interface Section {
  id: string
  title: string
  titles: string[]
  text: string
}

/** Adds the keywords to a page's first section. Only the build calls this function. */
function extractField(section: Section, field: string): string {
  if (field !== 'keywords') return Reflect.get(section, field)
  const page = section.id.slice(base.length).split('#')[0]
  return section.titles.length === 0 ? (keywords[page] ?? '') : ''
}

const indexOptions = {
  fields: ['title', 'titles', 'text', 'keywords'],
  extractField,
  // Headings are often plural, and queries singular.
  processTerm: (term: string) => term.toLowerCase().replace(/(?<=[a-z]{3}[^s])s$/, ''),
}

export const search: DefaultTheme.Config['search'] = {
  provider: 'local',
  options: {
    detailedView: true,
    miniSearch: {
      options: indexOptions,
      searchOptions: {
        boost: { keywords: 40, title: 4, text: 2, titles: 1 },
        boostDocument: weighSection,
        // A short word is one letter away from too many others: lock, look, lack, clock.
        fuzzy: (term) => (term.length > 5 ? 0.2 : false),
      },
    },
  },
}
