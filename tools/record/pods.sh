# Pod gate files and the cluster Secret. The release's packages encode sample values, so no Kubernetes cluster is needed.

for package in agent/internal/workload/oci kube/internal/membership; do
	cp "$repo/internal/compat/testdata/samples/${package##*/}/record_test.go" "$tree/$package"
	RECORD_DIR=$out go test -C "$tree/$package" -count=1 -vet=off -run '^TestRecordSample$'
done
