// Turns the links that work in the repository into links that work on the site.

import { posix } from 'node:path'
import type { MarkdownEnv, MarkdownRenderer } from 'vitepress'
import { isPage, sitePath, sourceFolder, sources } from './paths.ts'

/** Returns the site's form of a link on a page, given by its path on the site. */
export function siteLink(link: string, page: string): string {
  if (/^([a-z]+:|#)/.test(link)) return link

  const target = posix.join(sourceFolder(page), link)
  const [file] = target.split('#')
  if (!isPage(file)) return sources + target
  return `/${sitePath(file)}`.replace(/\/index\.md$/, '/') + target.slice(file.length)
}

export function rewriteLinks(md: MarkdownRenderer): void {
  md.core.ruler.push('site_links', (state) => {
    const { relativePath = '' } = state.env as Partial<MarkdownEnv>
    for (const token of state.tokens.flatMap((block) => block.children ?? [])) {
      if (token.type === 'link_open' && token.attrGet('class') !== 'header-anchor') {
        token.attrSet('href', siteLink(token.attrGet('href')!, relativePath))
      }
    }
  })
}
