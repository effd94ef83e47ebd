// Package backupchaos checks continuous backup under faults, with real members, real runners and a
// real S3 server. It contains only tests.
//
// TestEveryRevisionIsRestoredExactly kills members and runners at random and interrupts the
// storage, while clients change keys, leases, users, roles and quotas. It then restores random
// revisions and compares them with a model. The archive must have no gap, and must pass
// 'muster backup verify'. make test ALL=1 runs a short version, and make backup-chaos KILLS=200 SEED=n a
// long one. A seed determines the faults and requests, but not their timing.
//
// TestLosingAllMembersLosesSeconds runs only in the long version. It measures the age of the oldest
// write that is not archived, and then destroys the cluster and rebuilds it.
//
// # The model
//
// The model never reads the archive or the log. It learns keys from a watch, and everything else
// from the responses to the clients. A response tells the revision at which a change was applied.
// If a response is lost, the client repeats the change until it knows the outcome, and the model
// knows only a range of revisions. The test does not restore the revisions in such ranges.
//
// The runners' own keys are compared like any others. Of their leases, the model knows only that
// they exist while they have keys.
package backupchaos
