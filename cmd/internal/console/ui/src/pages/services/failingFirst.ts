/** An unknown status is not in this list, and sorts with the suspect instances. */
const ranks: Record<string, number> = { CRITICAL: 0, SUSPECT: 1, WARNING: 2, STARTING: 3, DRAINING: 4, MAINTENANCE: 4, PASSING: 5 }

const rankOf = ({ status }: { status: string }) => ranks[status] ?? ranks.SUSPECT

/** Returns the instances with the worst status first, and otherwise in their order. */
export const failingFirst = <T extends { status: string }>(instances: T[]) => instances.toSorted((a, b) => rankOf(a) - rankOf(b))
