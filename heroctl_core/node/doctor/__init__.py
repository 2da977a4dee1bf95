"""The checks of `heroctl backup doctor`. backup/destination_doctor.py tests one destination."""
