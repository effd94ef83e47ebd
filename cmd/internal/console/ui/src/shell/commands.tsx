// What the command palette offers.
import { t } from '../lib/i18n'
import { openDialog } from '../lib/overlays'
import { mayWrite } from '../lib/permissions'
import { language, theme } from '../lib/preferences'
import { go, link } from '../lib/route'
import { EditKey } from '../pages/keys/EditKey'
import type { IconName } from '../parts/Icon'
import { pages } from './pages'

export type Command = { icon: IconName; title: string; keys?: string; run: () => void }

const most = 12

export function commandsFor(typed: string, services: string[]): Command[] {
  const visits = pages().map(({ name, title, key }): Command => ({ icon: name, title, keys: `g ${key}`, run: () => go(link(name)) }))
  if (!typed) return visits
  const fits = (text: string) => text.toLowerCase().includes(typed.toLowerCase())
  const actions: Command[] = [
    { icon: 'chevron', title: t('Light theme'), run: () => (theme.value = 'light') },
    { icon: 'chevron', title: t('Dark theme'), run: () => (theme.value = 'dark') },
    { icon: 'chevron', title: t('System theme'), run: () => (theme.value = 'system') },
    { icon: 'chevron', title: 'English', run: () => (language.value = 'en') },
    { icon: 'chevron', title: '简体中文 (Chinese)', run: () => (language.value = 'zh-CN') },
  ]
  if (mayWrite({ within: '', reads: true }))
    actions.push({ icon: 'plus', title: t('New key'), run: () => openDialog(<EditKey name="" seen={null} />) })
  const found = [
    ...visits.filter(({ title, icon }) => fits(title) || fits(icon)),
    ...actions.filter(({ title }) => fits(title)),
    ...services
      .filter(fits)
      .map((service): Command => ({ icon: 'services', title: service, run: () => go(link('services', { service })) })),
  ]
  // An exact name comes first, or "top" would open Topics.
  const isExact = ({ title, icon }: Command) => [title.toLowerCase(), icon].includes(typed.toLowerCase())
  found.sort((a, b) => Number(isExact(b)) - Number(isExact(a)))
  const lookups: Command[] = [
    { icon: 'search', title: t('Find keys that contain {text}', { text: typed }), run: () => go(link('keys', { q: typed })) },
    { icon: 'keys', title: t('Open the key {key}', { key: typed }), run: () => go(link('keys', { key: typed })) },
    { icon: 'live', title: t('Watch the prefix {prefix}', { prefix: typed }), run: () => go(link('live', { prefix: typed })) },
  ]
  return [...found.slice(0, most - lookups.length), ...lookups]
}
