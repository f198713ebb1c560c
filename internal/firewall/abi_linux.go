package firewall

// From include/uapi/linux/netfilter/nf_tables.h.
const (
	nftaFwdSregAddr   = 2
	nftaFwdNfproto    = 3
	nftDynsetOpDelete = 2

	nftTableFOwner   = 0x2 // Linux 5.12
	nftTableFPersist = 0x4 // Linux 6.9

	nftSetConcat      = 0x80
	nftaSetDescConcat = 2
	nftaSetFieldLen   = 1

	// nftaTable is the attribute that names the table, in every kind of message.
	nftaTable = 1
)
