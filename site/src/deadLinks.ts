// Checks the links of the built pages, including the navigation and the links into the repository.

import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import GithubSlugger from 'github-slugger'
import { base, root, sources } from './paths.ts'

const origin = 'https://site.invalid'

function findAll(text: string, pattern: RegExp): string[] {
  return [...text.matchAll(pattern)].map((match) => match[1])
}

/** Returns the anchors of a built page, or those that GitHub gives a Markdown file. */
function readAnchors(file: string): string[] {
  const text = readFileSync(file, 'utf8')
  const explicit = findAll(text, /<\w[^<>]*\s(?:id|name)="([^"]*)"/g)
  if (!file.endsWith('.md')) return explicit

  const slugger = new GithubSlugger()
  const headings = findAll(text.replace(/^```[^]*?^```/gm, ''), /^#+ (.*)/gm)
  return [...explicit, ...headings.map((heading) => slugger.slug(heading.replace(/\]\([^)]*\)/g, '')))]
}

/** Returns the file that an address names, or nothing if it belongs to another site. */
function locate(url: URL, site: string): string | undefined {
  const address = decodeURI(url.origin + url.pathname)
  if (address.startsWith(sources)) return join(root, address.slice(sources.length))
  if (url.origin !== origin) return undefined
  if (!address.startsWith(origin + base)) return '' // outside the base path, where no file is
  return join(site, address.slice((origin + base).length).replace(/(^|\/)$/, '$1index.html'))
}

/** Describes each link or image in a built site whose file or anchor does not exist. */
export function findDeadLinks(site: string): string[] {
  const anchors = new Map<string, string[]>()
  const findFault = (url: URL) => {
    const file = locate(url, site)
    if (file === undefined) return undefined
    if (!existsSync(file)) return 'no such file'
    if (!url.hash || !/\.(html|md)$/.test(file)) return undefined

    if (!anchors.has(file)) anchors.set(file, readAnchors(file))
    return anchors.get(file)!.includes(decodeURIComponent(url.hash.slice(1))) ? undefined : 'no such anchor'
  }

  const pages = readdirSync(site, { recursive: true, encoding: 'utf8' }).filter((name) => name.endsWith('.html'))
  return pages.flatMap((page) => {
    const links = new Set(findAll(readFileSync(join(site, page), 'utf8'), /<\w[^<>]*\s(?:href|src)="([^"]*)"/g))
    return [...links].flatMap((link) => {
      const fault = findFault(new URL(link, origin + base + page))
      return fault ? [`${page}: ${link}: ${fault}`] : []
    })
  })
}
