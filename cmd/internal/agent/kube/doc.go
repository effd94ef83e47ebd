// Package kube registers the pods of one Kubernetes node that have the label muster.enable=true.
//
// A [Source] has three goroutines, so that a slow API server or cluster delays only its own part:
//
//   - One lists and watches the pods (watch.go).
//   - One converts them to services (pod.go), and passes those to the registrar (source.go).
//   - One sets readiness gates, and tells the pods' owners what is wrong (report.go).
//
// # Invariants
//
// A failed request to the API server removes no instance, and neither does the end of [Source.Run].
// A gate is set only after a quorum has confirmed that the pod receives traffic, and is never
// cleared. A pod's annotations apply completely or not at all; while they are invalid, its last
// valid ones stay in force. Another controller's gate counts only once it has been true, so that two
// controllers never wait for each other.
package kube
