//! `flotilla ranges merge`.

use super::fleet::Fleet;

#[test]
fn ranges_on_different_members_merge_with_their_keys_and_leave_no_files() {
    let fleet = Fleet::start(3);
    fleet
        .ranges(0, "create bank --replicas 1 --split h --split m --split q")
        .with(0, "bank");
    let keys = ["a", "i", "n", "z"];
    keys.iter().for_each(|key| fleet.put(0, key, key));
    assert!(
        fleet
            .ranges(1, "merge bank q h")
            .1
            .contains("must be after its start")
    );
    fleet.ranges(1, "merge bank h q").with(0, "bank");
    assert!(
        fleet
            .list(2)
            .iter()
            .map(|range| &range.start[..])
            .eq([&b""[..], b"h", b"q"])
    );
    fleet.ranges(2, "merge bank").with(0, "bank");
    let ranges = fleet.settled(0, "one range", |ranges| ranges.len() == 1);
    for member in 0..3 {
        assert_eq!(keys.map(|key| fleet.get(member, key)), keys);
        fleet.wait_for_files(member, &ranges);
    }
}
