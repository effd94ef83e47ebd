package simbug

// Env is the environment variable that switches a bug on when a process starts. Only builds with
// the tag simbugs read it.
const Env = "SIMBUG"

// Bugs that the platform test (make platform-mutants) must find.
const (
	RefusalBlocksHost Bug = "refusal-blocks-host" // one rejected registration stops all of an agent's writes
	ValueBlocksLink   Bug = "value-blocks-link"   // one oversized value stops a link
	FullStoreFreezes  Bug = "full-store-freezes"  // failures and drains are not stored while the quota is used up
	HistoryIgnored    Bug = "history-ignored"     // members report no history ID, so clients mistake a new history for the old one
	AgentWanders      Bug = "agent-wanders"       // an agent follows any cluster that answers at one of its endpoints
)

// Platform lists the bugs above.
var Platform = []Bug{RefusalBlocksHost, ValueBlocksLink, FullStoreFreezes, HistoryIgnored, AgentWanders}
