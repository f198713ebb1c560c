// Package claims moves a PersistentVolumeClaim to a new volume, around the migration that copies its data:
//
//	Plan       reads the claim, and refuses what cannot be copied
//	Provision  creates a temporary claim, which the temporary pod mounts
//	Secure     sets the new volume to Retain                        (an abort calls Discard)
//	           the migration commits
//	Retire     sets the old volume to Retain, and deletes the claim, so that no pod can start on it
//	Reserve    points the new volume at the claim's name, so that no claim of that name can get an empty one
//	Bind       creates the claim again
//	Settle     restores its owners and the reclaim policy, and starts the old volume's retention
//
// Each step may be repeated, and the caller saves the [v1alpha1.Volume] between them. The package never deletes a volume; it
// only sets reclaim policies. A [Move] is for one goroutine.
package claims
