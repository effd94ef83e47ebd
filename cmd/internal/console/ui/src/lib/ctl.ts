// Commands for "Copy as muster ctl", quoted for bash and zsh.
import { session } from '../api/session'
import { type Bytes, encode, toKey } from './text'

type Word = string | Bytes
type Flags = Record<string, string | number | boolean | undefined>

function quote(word: Word) {
  const text = toKey(typeof word === 'string' ? encode(word) : word)
  if (/^[\w@%+:,./-]+$/.test(text)) return text
  return /['\\]/.test(text) ? `$'${text.replaceAll("'", '\\x27')}'` : `'${text}'`
}

const program = () => quote(session.value?.program ?? 'muster')
const endpoints = /^http:\/\/(127\.0\.0\.1|localhost):2379$/.test(location.origin) ? undefined : location.origin

/**
 * Completes a suggested command, so that it reaches this member.
 * With authentication, it adds no address, because the user's profile or environment names the members along with the credentials.
 */
export function runnable(command: string) {
  const needsAddress = endpoints && session.value?.users_on === false && !command.includes('--endpoints')
  const flag = needsAddress ? ` --endpoints=${quote(location.origin)}` : ''
  return command.replace(/^muster( ctl| registrar run)?(?= )/, (_, client?: string) => program() + (client ? client + flag : ''))
}

/** Leaves out flags without a value. Returns undefined if an argument has a NUL byte, at which a shell would cut it off. */
export function ctl(command: string, args: Word[] = [], flags: Flags = {}) {
  const bytes = args.map((arg) => (typeof arg === 'string' ? encode(arg) : arg))
  if (bytes.some((arg) => arg.includes(0))) return undefined
  // An enrolled identity, such as client:admin, logs in with its profile. In --user, a colon would begin a password.
  const user = session.value?.user.includes(':') ? undefined : session.value?.user
  const options = Object.entries<Flags[string]>({ ...flags, endpoints, user })
    .filter(([, value]) => value)
    .map(([name, value]) => (value === true ? `--${name}` : `--${name}=${quote(String(value))}`))
  const words = bytes.map(quote)
  const looksLikeFlag = bytes.some((arg) => arg[0] === 0x2d)
  return [program(), 'ctl', command, ...(looksLikeFlag ? [...options, '--', ...words] : [...words, ...options])].join(' ')
}
