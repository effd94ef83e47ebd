import { runnable } from '../lib/ctl'

/** Formats the commands in a text, which are between backticks. */
export const withCommands = (text: string) => text.split('`').map((part, i) => (i % 2 ? <code key={i}>{runnable(part)}</code> : part))
