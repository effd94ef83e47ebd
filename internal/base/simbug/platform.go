package simbug

// Env is the environment variable that enables a bug at process start. Only builds with the tag
// simbugs read it.
const Env = "SIMBUG"

// Bugs that the platform test (make platform-mutants) must find.
const (
	// one rejected registration stops all of an agent's writes
	RefusalBlocksHost Bug = "refusal-blocks-host"
	ValueBlocksLink   Bug = "value-blocks-link" // one oversized value stops a link
	// With this bug, health failures and drains are not stored while the quota is exhausted.
	FullStoreFreezes Bug = "full-store-freezes"
	// With this bug, members report no history ID, so clients do not notice that the cluster was
	// restored or replaced.
	HistoryIgnored Bug = "history-ignored"
	// an agent follows any cluster that answers at one of its endpoints
	AgentWanders Bug = "agent-wanders"
	// the list of problems omits lost hosts
	LostHostUnlisted Bug = "lost-host-unlisted"
	// the leader treats the expiry of an instance as a deregistration
	ExpiryLooksClean Bug = "expiry-looks-clean"
	// an agent does not remove its last problem from its host record
	ProblemLingers Bug = "problem-lingers"
)

// Platform lists the bugs that the platform test must find.
var Platform = []Bug{
	RefusalBlocksHost, ValueBlocksLink, FullStoreFreezes, HistoryIgnored, AgentWanders,
	LostHostUnlisted, ExpiryLooksClean, ProblemLingers,
}
