// Where the site's sources and results are. npm runs every script in site/.

import { readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'

export const root = resolve('..')
export const docs = join(root, 'docs')
export const output = join(root, 'bin/site')

/** The path under which the site is served, with a slash at each end. */
export const base = `/${process.env.SITE_BASE ?? ''}/`.replace(/\/+/g, '/')

/** The repository's address, which is the Go module's path. */
export const repository = `https://${readFileSync(join(root, 'go.mod'), 'utf8').match(/^module (\S+)/m)![1]}`

/** The prefix of a file's address in the repository. GitHub redirects it for a directory. */
export const sources = `${repository}/blob/main/`

/** Makes README.md the index of its folder. */
export function renameIndex(path: string): string {
  return path.replace(/(^|\/)README\.md$/, '$1index.md')
}
