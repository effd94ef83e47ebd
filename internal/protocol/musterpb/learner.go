package musterpb

// LearnerReadKey is the metadata key with which a Range request asks a learner for a linearizable
// read. Without it a learner refuses such reads, as in etcd, so that clients move on to a voter.
const LearnerReadKey = "muster-learner-read"
