// Texts are written in English where they are used, and the build checks that each has a translation.
import actionTexts from '../locales/actions.zh-CN.json'
import folderPhrases from '../locales/folder.zh-CN.json'
import hostPhrases from '../locales/hosts.zh-CN.json'
import explainPhrases from '../locales/phrases.zh-CN.json'
import problemPhrases from '../locales/problems.zh-CN.json'
import pageTexts from '../locales/zh-CN.json'
import { number } from './format'
import { withLocalTimes } from './localTime'
import { language } from './preferences'
import { visible } from './text'

const chinese = { ...pageTexts, ...actionTexts }
const phrases = { ...explainPhrases, ...folderPhrases, ...hostPhrases, ...problemPhrases }

type Args = Record<string, string | number>

function fill(template: string, args: Args) {
  return template.replace(/\{(\w+)\}/g, (_, name) => {
    const arg = args[name]
    return typeof arg === 'number' ? number(arg) : visible(arg)
  })
}

export const t = (text: keyof typeof chinese, args: Args = {}) => fill(language.value === 'en' ? text : chinese[text], args)

/** The registry's statuses as words. */
export function statusWord(status: string) {
  const words = {
    PASSING: t('Passing'),
    WARNING: t('Warning'),
    CRITICAL: t('Critical'),
    STARTING: t('Starting'),
    DRAINING: t('Draining'),
    MAINTENANCE: t('Maintenance'),
    SUSPECT: t('Suspect'),
  }
  return words[status as keyof typeof words] ?? t('Unknown')
}

/** A sentence from a member: its English text, and the kind and arguments from which a translation is made. */
export type Phrase = { kind: string; args?: Record<string, string>; text: string }

export function say({ kind, args = {}, text }: Phrase) {
  const template = language.value === 'zh-CN' && (phrases as Record<string, string>)[kind]
  const sentence = template ? fill(template, { ...args, status: statusWord(args.status) }) : visible(text)
  return withLocalTimes(sentence, [args.key, args.name, args.prefix, args.output].join())
}
