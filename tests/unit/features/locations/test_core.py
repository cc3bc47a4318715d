from __future__ import annotations

import pytest

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.features.locations.api import Location
from idunno.features.locations.core.rights import check_readers, normalized, root_for
from idunno.jobs.urls import canonical, contains, is_dataset_output, split
from tests.support.state_machine import ADMIN, ALICE, BOB, READER

LAKE = Location(url="s3://b/lake/", write=("s3://b/lake/out/",), users=("alice", "rita"))


@pytest.mark.parametrize(
    ("given", "folder", "name"),
    [
        ("S3A://b/k/a%20@?/", "s3://b/k/", "a%20@?/"),
        ("s3://b", "s3://b/", ""),
        ("file:///mnt", "file:///", "mnt"),
        ("file:///", "file:///", ""),
        ("idunno://a/b", "sdfs:a/", "b"),
        ("sdfs:/a/", "sdfs:", "a/"),
        ("sdfs:/", "sdfs:", ""),
    ],
)
def test_url_is_made_canonical_and_split(given, folder, name):
    assert canonical(given) == folder + name
    assert split(folder + name) == (folder, name.removesuffix("/"))
    assert contains(folder, folder + name)


@pytest.mark.parametrize(
    "url",
    [
        *("/mnt/x", "s3://", "s3://b//", "s3://b/../c", "file:///a/./b", "file://host/a", "s3://host:9000/b"),
        *("sdfs:.idunno/", "sdfs:a\n", "sdfs:\udcff"),
        *(f"{scheme}://key:secret/x@host/b" for scheme in ("s3", "file", "idunno", "https")),
    ],
)
def test_bad_url_is_refused_without_its_secret(url):
    with pytest.raises(InvalidArgument) as raised:
        canonical(url)
    assert "secret" not in str(raised.value)


def test_only_the_url_of_a_folder_is_a_dataset_output():
    assert all(map(is_dataset_output, ["sdfs:a/", "s3://b/", "file:///a/"]))
    assert not any(map(is_dataset_output, ["s3://b/a.csv", "out/", None]))


@pytest.mark.parametrize(
    ("actor", "url", "writes"),
    [
        (BOB, "s3://b/lake/", False),
        (READER, "s3://b/lake/", False),
        (ADMIN, "s3://b/lake2/", False),
        (ADMIN, "s3://b/lake/", True),
        (ALICE, "s3://b/lake/out2/", True),
    ],
)
def test_access_outside_a_grant_is_denied(actor, url, writes):
    with pytest.raises(PermissionDenied):
        root_for([LAKE], actor, url, writes=writes)


def test_writable_folder_must_be_inside_its_location():
    with pytest.raises(InvalidArgument, match="not inside"):
        normalized(Location(url="s3://b/lake", write=("s3://b/lake2",)))


def test_results_get_no_more_readers_than_their_input():
    locations = [LAKE, Location(url="s3://b/lake/out/open/", users=("bob",))]
    check_readers(locations, "s3://b/lake/in", "s3://b/lake/out/closed/")
    check_readers(locations, "sdfs:in", "s3://b/lake/out/open/")
    check_readers(locations, "s3://b/lake/in", "sdfs:out/")
    for output in ("s3://b/lake/out/open/x/", "s3://b/lake/out/"):
        with pytest.raises(PermissionDenied, match="--share-results"):
            check_readers(locations, "s3://b/lake/in", output)
