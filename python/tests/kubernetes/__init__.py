"""The suite `kubernetes`, which is not part of CI."""
