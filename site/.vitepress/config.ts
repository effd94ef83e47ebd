import { readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { defineConfig } from 'vitepress'
import { findDeadLinks } from '../src/deadLinks.ts'
import { markdown } from '../src/markdown.ts'
import { base, docs, notPages, output, repository, root, sitePath } from '../src/paths.ts'
import { search } from '../src/search.ts'
import { readSidebar } from '../src/sidebar.ts'

const icon = readFileSync(join(root, 'cmd/internal/console/ui/src/icon.svg'), 'base64')
const logo = `data:image/svg+xml;base64,${icon}`

export default defineConfig({
  title: 'Muster',
  description: 'Service discovery and coordination in one binary',
  head: [['link', { rel: 'icon', href: logo }]],
  base,
  srcDir: root,
  srcExclude: notPages,
  rewrites: sitePath,
  outDir: output,
  cacheDir: 'node_modules/.cache/vitepress',
  metaChunk: true,
  markdown,

  themeConfig: {
    logo,
    sidebar: readSidebar(readFileSync(join(docs, 'README.md'), 'utf8')),
    nav: [{ text: 'Source', link: repository }],
    outline: [2, 3],
    externalLinkIcon: true,
    search,
  },

  vite: {
    // The pages import Vue, and no node_modules lies above them.
    resolve: { alias: { vue: resolve('node_modules/vue') } },
    // For the same reason, the preview cannot prebundle the theme's dependencies, and need not.
    plugins: [{ name: 'no-prebundling', configResolved: (config) => void config.optimizeDeps.include?.splice(0) }],
    optimizeDeps: { entries: [] }, // the repository's HTML files are not part of the site
    build: { chunkSizeWarningLimit: 2000 }, // in kB, for the search index
  },

  // VitePress's own check knows neither anchors nor the repository.
  ignoreDeadLinks: true,
  buildEnd() {
    const dead = findDeadLinks(output)
    if (dead.length > 0) throw new Error(`dead links:\n${dead.join('\n')}`)
  },
})
