//! The type configs with which openraft's suite runs on each adapter.

openraft::declare_raft_types!(pub Types: R = ());
openraft::declare_raft_types!(
    pub OneLeaderPerTerm: R = (), LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>
);
