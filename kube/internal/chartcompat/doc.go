// Package chartcompat checks the Helm chart's CRDs and values against the recorded releases. It has only tests.
package chartcompat
