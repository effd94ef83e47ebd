// Where the site's sources and results are. npm runs every script in site/.

import { readdirSync, readFileSync } from 'node:fs'
import { join, posix, resolve } from 'node:path'

export const root = resolve('..')
export const docs = join(root, 'docs')
export const output = join(root, 'bin/site')

/** The path under which the site is served, with a slash at each end. */
export const base = `/${process.env.SITE_BASE ?? ''}/`.replace(/\/+/g, '/')

/** The repository's address, which is the Go module's path. */
export const repository = `https://${readFileSync(join(root, 'go.mod'), 'utf8').match(/^module (\S+)/m)![1]}`

/** The prefix of a file's address in the repository. GitHub redirects it for a directory. */
export const sources = `${repository}/blob/main/`

/** The pages outside docs/, and their paths on the site. */
const rootPages = new Map([
  ['ARCHITECTURE.md', 'architecture.md'],
  ['CHANGELOG.md', 'changelog.md'],
])

/** Patterns for everything in the repository that is not a page. */
export const notPages = readdirSync(root)
  .filter((name) => name !== 'docs' && !rootPages.has(name))
  .concat('docs/testdata')
  .flatMap((name) => [name, `${name}/**`])

/** Reports whether the site renders a file, whose path is relative to the repository. */
export function isPage(file: string): boolean {
  return rootPages.has(file) || /^docs\/(?!testdata\/).*\.md$/.test(file)
}

/** Returns the path on the site of a page in the repository. README.md is the index of its folder. */
export function sitePath(file: string): string {
  return rootPages.get(file) ?? file.replace(/^docs\//, '').replace(/(^|\/)README\.md$/, '$1index.md')
}

/** Returns the repository's folder that holds a page of the site. */
export function sourceFolder(page: string): string {
  return [...rootPages.values()].includes(page) ? '.' : posix.join('docs', posix.dirname(page))
}
