// Derives the sidebar from docs/README.md, so that there is only one list of pages.

import type { DefaultTheme } from 'vitepress'
import { siteLink } from './links.ts'

const link = /\[([^\]]+)\]\(([^)]+)\)/g

function readLinks(text: string): DefaultTheme.SidebarItem[] {
  return [...text.matchAll(link)].map(([, label, target]) => ({
    text: label.replaceAll('`', '').replace(/^from /, 'From '),
    link: siteLink(target, 'index.md'),
  }))
}

/**
 * Returns a group for each section of the index, with the links in the first column of its table or
 * at the start of its bullets. A numbered reading path only repeats pages, and is left out.
 */
export function readSidebar(index: string): DefaultTheme.SidebarItem[] {
  const groups = index.split(/^## /m).slice(1)
  return groups
    .map((section) => {
      const [heading] = section.split('\n')
      const entries = section.match(/^(\|[^|]*|[-*] [^)]*\))/gm) ?? []
      return { text: heading, ...readLinks(heading)[0], items: entries.flatMap(readLinks) }
    })
    .filter(({ items }) => items.length > 0)
    .map((group, i) => Object.assign(group, { collapsed: i > 1 })) // the current page's group opens by itself
}
