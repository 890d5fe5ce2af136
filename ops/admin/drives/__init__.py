"""Listing and changing drives. Commands and the admin API both use `service.DriveService`."""
