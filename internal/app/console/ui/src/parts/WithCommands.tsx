/** Formats the commands in a text, which are between backticks. */
export const withCommands = (text: string) => text.split('`').map((part, i) => (i % 2 ? <code key={i}>{part}</code> : part))
