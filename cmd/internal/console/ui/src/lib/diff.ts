export type Line = { sign: ' ' | '-' | '+'; text: string }

/** Above this many added and removed lines, the changed part counts as replaced as a whole. */
const mostEdits = 1000
const context = 3

const marked = (sign: Line['sign'], lines: string[]) => lines.map((text) => ({ sign, text }))

/** A way through both lists: one edit after the previous way, then the equal lines a[from] to a[to - 1]. */
type Path = { previous?: Path; edit?: Line; from: number; to: number }

function linesOf(end: Path, a: string[]) {
  const steps: Path[] = []
  for (let path: Path | undefined = end; path; path = path.previous) steps.unshift(path)
  return steps.flatMap(({ edit, from, to }) => [...(edit ? [edit] : []), ...marked(' ', a.slice(from, to))])
}

/** Myers' algorithm. For each k, the number of removed minus added lines, it keeps the path that gets furthest. */
function align(a: string[], b: string[]): Line[] {
  const furthest = new Map<number, Path>()
  for (let edits = 0; edits <= mostEdits; edits++) {
    for (let k = -edits; k <= edits; k += 2) {
      const [removing, adding] = [furthest.get(k - 1), furthest.get(k + 1)]
      const removes = removing && (!adding || removing.to >= adding.to)
      const previous = removes ? removing : adding
      const from = (previous?.to ?? 0) + (removes ? 1 : 0)
      const edit: Line = removes ? { sign: '-', text: a[from - 1] } : { sign: '+', text: b[from - k - 1] }
      const path = { previous, edit: previous && edit, from, to: from }
      while (path.to < a.length && a[path.to] === b[path.to - k]) path.to++
      if (path.to === a.length && path.to - k === b.length) return linesOf(path, a)
      furthest.set(k, path)
    }
  }
  return [...marked('-', a), ...marked('+', b)]
}

/** Replaces each long run of unchanged lines by an ellipsis. */
function elide(lines: Line[]): Line[] {
  const near = lines.map((_, i) => lines.slice(Math.max(0, i - context), i + context + 1).some(({ sign }) => sign !== ' '))
  return lines.flatMap((line, i) => (near[i] ? [line] : i === 0 || near[i - 1] ? marked(' ', ['…']) : []))
}

/** The changed lines and a few around them. Equal lists give none. */
export function diff(a: string[], b: string[]): Line[] {
  const shorter = Math.min(a.length, b.length)
  let [head, tail] = [0, 0]
  while (head < shorter && a[head] === b[head]) head++
  while (head + tail < shorter && a.at(-1 - tail) === b.at(-1 - tail)) tail++
  const changed = align(a.slice(head, a.length - tail), b.slice(head, b.length - tail))
  if (changed.length === 0) return []
  return elide([...marked(' ', a.slice(0, head)), ...changed, ...marked(' ', a.slice(a.length - tail))])
}
